"""One browser and one cluster for all tests. Each test has keys of its own."""

import pytest
from page import Page
from proxy import KEEP_HOST, proxy
from store import KVORUM, Store, free_ports, served


@pytest.fixture(scope="session")
def store(tmp_path_factory):
    with Store(KVORUM, str(tmp_path_factory.mktemp("cluster"))) as store:
        yield store


@pytest.fixture(scope="session")
def ui(store):
    """The URL of a `kvorum ui` that knows one member."""
    with served("ui", "--listen", "127.0.0.1:0", "--endpoints", f"127.0.0.1:{store.client_ports[0]}") as url:
        yield url


@pytest.fixture(scope="session")
def balancer(store, tmp_path_factory):
    """The port of an nginx that offers all members below `/kv/`. Its pages may call no member directly."""
    (port,) = free_ports(1)
    with proxy(tmp_path_factory.mktemp("balancer"), port, store.clients(), rules=KEEP_HOST):
        yield port


@pytest.fixture
def console(balancer):
    """The URL that `page` shows. Modules whose subject is the page's way to each member override it."""
    return f"http://127.0.0.1:{balancer}/kv/console/"


@pytest.fixture(scope="session")
def browser():
    page = Page()
    try:
        yield page
    finally:
        page.driver.quit()


@pytest.fixture
def blank(browser):
    """The browser for a test that opens a page itself. An exception or a violation of the policy fails the test."""
    yield browser
    browser.driver.get("about:blank")
    browser.url = None
    assert browser.errors() == []


@pytest.fixture
def page(browser, console):
    """The console. It stays loaded from test to test, unless a dialog was left open."""
    if browser.url != console or browser.texts("dialog"):
        browser.open(console)
    yield browser
    assert browser.errors() == []
