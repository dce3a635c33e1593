"""The usual libraries for server-sent events follow a prefix, with the settings of the guide."""

import json
import os
import re
import sys
from pathlib import Path

import gateway
import pytest
from followers import InBrowser, catch_up
from guide import PAGE, wait_for
from members import Kvorum
from nginx import proxies
from store import PREFIX, History, request

SOURCES = Path(__file__).parent / "libraries"
NODE_MODULES = os.environ["NODE_PATH"]
# The second column of the guide's table, by library.
SETTINGS = dict(re.findall(r"^\| [\w.]+: `(.+?)` \| (.*) \|$", PAGE, re.MULTILINE))
IN_BROWSER = """
const [library, url] = arguments;
const source = new window[library](url);
const lines = (window[`lines of ${library}`] = []);
for (const name of ["reset", "key", "ready", "change"]) {
  source.addEventListener(name, (event) => lines.push(`${name} ${event.data}`));
}
"""


class Member(Kvorum):
    def command(self, n):
        return [*super().command(n), "--cors=*"]


class Copy:
    """Applies the events that a library has delivered."""

    def __init__(self, lines):
        self._lines = lines
        self._applied = 0
        self._is_ready = False
        self._keys = {}
        self.resets = []

    def keys(self):
        for line in self._lines(self._applied):
            self._applied += 1
            name, _, data = line.partition(" ")
            if name in ("reset", "key", "ready", "change"):
                self._apply(name, json.loads(data))
        return self._keys if self._is_ready else None

    def _apply(self, name, data):
        self._is_ready = name in ("ready", "change")
        if name == "reset":
            self._keys = {}
            self.resets.append(data["reason"])
        for change in [data] if name == "key" else data.get("changes", []):
            if "value" in change:
                self._keys[change["key"]] = change["value"]
            else:
                del self._keys[change["key"]]


def start_all(programs, browser, url):
    def of_program(*command):
        program = programs.start([*command, url])
        return Copy(lambda first: program.lines()[first:])

    def of_browser(library):
        run = browser.driver.execute_script
        run(IN_BROWSER, library, url)
        return Copy(lambda first: run("return window[arguments[0]].slice(arguments[1])", f"lines of {library}", first))

    browser.driver.execute_script(Path(NODE_MODULES, "event-source-polyfill/src/eventsource.js").read_text())
    return {
        "r3labs/sse": of_program(os.environ["FOLLOW_IN_GO"], "r3labs/sse"),
        "tmaxmax/go-sse": of_program(os.environ["FOLLOW_IN_GO"], "tmaxmax/go-sse"),
        "eventsource": of_program("node", SOURCES / "follow.test.js"),
        "httpx-sse": of_program(sys.executable, SOURCES / "follow.py"),
        "EventSource": of_browser("EventSource"),
        "event-source-polyfill": of_browser("EventSourcePolyfill"),
    }


def test_programs_use_the_settings_of_the_guide():
    code = "".join((SOURCES / name).read_text() for name in ("main.go", "follow.py"))
    settings = re.findall(r"`(.+?)`", " ".join(SETTINGS.values()))
    assert settings
    assert [setting for setting in settings if setting not in code] == []


# The first is above the default buffer of Go's libraries. The second is the largest event with the default limits.
@pytest.mark.parametrize(
    "large_value",
    [
        pytest.param("x" * 100_000, id="large"),
        pytest.param("\x01" * (1536 * 1024 - 100), id="largest", marks=pytest.mark.full),
    ],
)
def test_libraries_follow_through_restarts_and_large_deletion(tmp_path, programs, browser, large_value):
    state = {}

    def put(values):
        operations = [{"put": {"key": PREFIX + key, "value": value}} for key, value in values.items()]
        request("POST", f"{url}/v1/txn", json={"then": operations})
        state.update({PREFIX + key: value for key, value in values.items()})

    def delete(prefix):
        request("POST", f"{url}/v1/txn", json={"then": [{"delete": {"prefix": PREFIX + prefix}}]})
        for key in [key for key in state if key.startswith(PREFIX + prefix)]:
            del state[key]

    def check(*resets):
        for name, copy in copies.items():
            wait_for(f"{name} has the present keys", lambda copy=copy: copy.keys() == state)
            assert copy.resets == list(resets), name

    with Member(os.environ["KVORUM"], str(tmp_path), size=1) as cluster:
        url = f"http://{cluster.client(0)}"
        put({"a": "on"})
        with proxies(tmp_path, [url]) as [proxy]:
            browser.driver.get(f"{proxy}/page")
        try:
            copies = start_all(programs, browser, f"{url}/v1/watch?prefix={PREFIX}")
            assert copies.keys() == SETTINGS.keys()
            check("start")

            cluster.restart(0, os.environ["KVORUM"])
            request("PUT", f"{url}/v1/keys/{PREFIX}large", content=large_value)
            state[f"{PREFIX}large"] = large_value
            check("start")

            cluster.kill(0)
            cluster.start(0)
            delete("large")
            for batch in range(12):
                put({f"long/{batch:02}/{number:04000}": "" for number in range(100)})
            # These keys take 400 kB, and the others more than 4 MiB.
            delete("long/00/")
            check("start")
            delete("long/")
            check("start", "large-change")
            put({"b": "on"})
            check("start", "large-change")
        finally:
            browser.driver.get("about:blank")


def test_hidden_tabs_have_no_stream_and_resume_when_shown(tmp_path, member, browser):
    """Over HTTP/1.1, a browser opens six connections to a host, so a seventh stream would wait for ever."""
    history, driver = History(), browser.driver
    history.write(member)
    first_tab, followers = driver.current_window_handle, []
    with proxies(tmp_path, [member]) as [proxy]:
        try:
            for number in range(7):
                if number:
                    driver.switch_to.new_window("tab")
                driver.get(f"{proxy}/page")
                followers.append(InBrowser(browser, f"tab {number}", [proxy]))
                catch_up(followers[-1:], history)

            port = int(member.rpartition(":")[2])
            wait_for("one stream is open", lambda: gateway.metrics(port)["etcd_debugging_mvcc_watcher_total"] == 1)
            history.write(member)
        finally:
            for tab in set(driver.window_handles) - {first_tab}:
                driver.switch_to.window(tab)
                driver.close()
            driver.switch_to.window(first_tab)
        catch_up(followers[:1], history)
        assert followers[0].resets() == ["start"]
        driver.get("about:blank")
