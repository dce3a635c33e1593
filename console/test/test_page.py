"""The page as a whole: its size, its memory, its modes, and who may call through it."""

import gzip
import http.client
import os
import urllib.parse

from page import PATIENCE, route
from selenium.webdriver.common.keys import Keys
from store import Store, get, served


def test_all_that_the_page_loads_is_its_own_and_under_300_kb_compressed(page, console, balancer):
    page.go("overview")
    page.driver.refresh()
    page.is_healthy()
    loaded = "return performance.getEntriesByType('resource').filter(e => e.initiatorType != 'fetch').map(e => e.name)"
    urls = {console, *page.run(loaded)}
    assert console + "app.js" in urls and all(url.startswith(console) for url in urls)
    answers = [get(balancer, urllib.parse.urlsplit(url).path) for url in urls]
    assert {status for status, _ in answers} == {200}
    assert sum(len(gzip.compress(text.encode())) for _, text in answers) < 300_000


def test_open_page_does_not_grow(blank, store):
    """Each round visits the live views, with a refresh every 5 ms and new changes."""
    blank.open(store.url())
    blank.is_healthy()
    blank.run(
        """window.timers = new Set();
        const [start, repeat, stop] = [setTimeout, setInterval, clearTimeout];
        window.setTimeout = (run, ms) => {
          const id = start(() => { timers.delete(id); run(); }, ms);
          return timers.add(id), id;
        };
        window.setInterval = (run, ms) => { const id = repeat(run, ms); return timers.add(id), id; };
        window.clearTimeout = window.clearInterval = (id) => { timers.delete(id); stop(id); };
        const send = fetch;
        window.calls = 0;
        window.fetch = (url, options) => (calls++, send(url, options));"""
    )
    store.put({"grow/leased": "1"}, store.grant(600))
    for n in range(50):
        store.put({"grow/key": str(n)})
    views = [route("overview"), route("raft"), route("keys", key="grow/leased"), route("keys", tab="changes")]

    def refresh_every(ms):
        blank.run(
            """return import('./api/state.js').then(({ changeSettings, refreshes }) => {
              changeSettings({ interval: arguments[0] });
              refreshes.send('now');
            })""",
            ms,
        )

    def measure(rounds):
        refresh_every(5)
        for view in views * rounds:
            blank.run("location.hash = arguments[0]; calls = 0", view)
            store.put({"grow/key": "1"})
            blank.wait("many refreshes", lambda: blank.run("return calls > 60"))
        refresh_every(0)
        blank.wait("a full list of changes", lambda: len(blank.rows("Changes")) == 50)
        blank.wait("the end of all timers", lambda: blank.run("return timers.size === 0"))
        blank.devtools("HeapProfiler.collectGarbage")
        return blank.devtools("Runtime.getHeapUsage") | blank.devtools("Memory.getDOMCounters")

    before, after = measure(1), measure(2)
    assert after["nodes"] <= before["nodes"] + 50
    assert after["jsEventListeners"] <= before["jsEventListeners"]
    # The engine still compiles code.
    assert after["usedSize"] <= before["usedSize"] + 500_000


def test_keyboard_reaches_the_content_and_returns_from_a_dialog(blank, store):
    blank.open(store.url(), "#/keys")
    blank.sees("New key")
    for key in (Keys.TAB, Keys.ENTER, *[Keys.TAB] * 5, Keys.ENTER):
        blank.press(key)
    blank.sees("New key", "dialog h2")
    assert blank.driver.switch_to.active_element.get_attribute("name") == "key"
    blank.press(Keys.ESCAPE)
    blank.lacks("dialog")
    assert blank.driver.switch_to.active_element.text == "New key"


def test_views_fit_a_phone(page, store):
    def cut_off():
        return page.run(
            """return [...document.querySelectorAll('.scroll, .card')]
              .filter(part => part.scrollWidth > part.clientWidth).map(part => part.ariaLabel ?? part.innerText)"""
        )

    name = "long" * 30
    store.put({f"phone/{name}": "1"})
    page.devtools("Emulation.setDeviceMetricsOverride", width=360, height=640, deviceScaleFactor=1, mobile=False)
    try:
        for view in ("Overview", "Keys", "Raft", "Access"):
            page.click(view, ".sidebar")
            page.sees(view, "h1")
            page.lacks(".skeleton")
            assert page.run("return document.documentElement.scrollWidth") <= 360, view

        page.go("overview")
        page.sees("leader", "table[aria-label=Members]")
        assert cut_off() == []
        page.go("keys", path="phone/")
        page.lists("Contents", [name])
        assert cut_off() == []
        assert page.element(".detail td").rect["y"] < 600, "the first key is on the first screen"
    finally:
        page.devtools("Emulation.clearDeviceMetricsOverride")


def test_read_only_console_offers_no_write(blank, store):
    store.put({"fixed/a": "1"})
    with served("ui", "--read-only", "--listen", "127.0.0.1:0", "--endpoints", store.endpoints()) as url:
        blank.open(url, route("keys", key="fixed/a"))
        blank.sees("1", ".detail .code")
        blank.sees("read-only", ".heading")
        assert not {"New key", "Edit", "Copy", "Rename", "Delete"} & set(blank.texts("button"))
        blank.go("raft")
        blank.click("Send a request to n0")
        assert blank.texts("[data-member=n0] button") == ["Get"]


def check_page_with_undo(page, store):
    good = store.put({"old/b": "3"})
    page.wait("the roles", lambda: sorted(page.column("Members", 1)) == ["follower", "follower", "leader"])
    page.go("keys", key="old/b")
    page.click("Edit")
    page.fill(value="4")
    page.click("Save")
    page.sees("4", ".detail .code")
    page.go("keys", path="old/", tab="undo", to=str(good))
    page.click("Revert 1 key")
    page.sees("Reverted 1 key")
    store.put({"old/lock": "mine"}, store.grant(600))
    page.go("keys", path="old/", tab="undo", to=str(good + 1))
    page.sees("live lease")
    assert store.values("old/") == {b"old/b": b"3", b"old/lock": b"mine"}


def test_members_of_the_last_release_are_shown_and_their_keys_edited(blank, store, tmp_path):
    """Without the program of a release, the members are of this version."""
    released = os.environ.get("KVORUM_RELEASED")
    if not released:
        blank.open(store.url())
        check_page_with_undo(blank, store)
        return
    with (
        Store(released, str(tmp_path)) as old,
        served("ui", "--listen", "127.0.0.1:0", "--endpoints", old.endpoints()) as url,
    ):
        blank.open(url)
        check_page_with_undo(blank, old)


def test_foreign_page_cannot_call_through_kvorum_ui(store, ui):
    def ask(path, **headers):
        connection = http.client.HTTPConnection(urllib.parse.urlsplit(ui).netloc, timeout=PATIENCE)
        try:
            connection.request("GET", path, headers=headers)
            return connection.getresponse().status
        finally:
            connection.close()

    via = f"/via/127.0.0.1:{store.client_ports[0]}/raft/info"
    assert ask(via) == 200
    assert ask(via, Origin="http://evil.example") == 403
    assert ask(via, Host="evil.example") == 403
    assert ask(f"/via/127.0.0.1:{store.peer_ports[0]}/raft/info") == 403
    assert ask(via.replace("/raft/info", "/metrics")) == 404
