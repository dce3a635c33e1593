"""One browser and one cluster for all tests. Each test has keys of its own."""

import pytest
from page import Page
from store import KVORUM, Store, served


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
def page(browser, store):
    """The console of the first member. It stays loaded from test to test, unless a dialog was left open."""
    if not browser.url or browser.texts("dialog"):
        browser.open(store.url())
    yield browser
    assert browser.errors() == []
