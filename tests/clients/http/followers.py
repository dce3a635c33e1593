"""The guide's two ways to follow the flags, with the same interface."""

import contextlib
import json

from guide import BLOCKS, wait_for
from nginx import proxies
from selenium import webdriver
from store import PREFIX

# The printed code gets its timer and its EventSource from here, so that the test can disable one and observe the other.
FOLLOW = """
const [code, name, urls, prefix, hasTimer] = arguments;
const seen = (window[name] = { reports: [], resets: [], warnings: 0 });
class Observed extends EventSource {
  constructor(url) {
    super(url);
    this.addEventListener("reset", (event) => seen.resets.push(JSON.parse(event.data).reason));
  }
}
const timer = hasTimer ? setTimeout.bind(window) : () => {};
const follow = new Function("EventSource", "setTimeout", `${code}; return follow`)(Observed, timer);
follow(urls, prefix, (revision, copy) => seen.reports.push([revision, [...copy]]), () => seen.warnings++);
"""


class Browser:
    def __init__(self):
        options = webdriver.ChromeOptions()
        options.binary_location = "/usr/bin/chromium"
        # Containers have neither a user namespace for the sandbox nor much /dev/shm.
        for argument in ("--headless=new", "--no-sandbox", "--disable-dev-shm-usage", "--disable-gpu"):
            options.add_argument(argument)
        # A page in that cache would keep its streams open.
        options.add_argument("--disable-features=BackForwardCache")
        options.add_argument("--no-proxy-server")
        self.driver = webdriver.Chrome(options=options, service=webdriver.ChromeService("/usr/bin/chromedriver"))

    def close(self):
        self.driver.quit()


class InPython:
    def __init__(self, programs, name, urls):
        self.name = name
        self._program = programs.python(urls, "flags.py")

    def reports(self):
        lines = (line.split(" ", 1) for line in self._program.lines())
        return [(int(revision), json.loads(copy)) for revision, copy in lines]

    def warnings(self):
        return self._program.warnings().count("the copy may be stale")


class InBrowser:
    def __init__(self, browser, name, urls, *, is_plain=False):
        """A plain follower never replaces its EventSource, so it depends on the browser's own way to resume."""
        self.name = name
        self._run = browser.driver.execute_script
        self._run(FOLLOW, BLOCKS["flags.js"], name, urls, PREFIX, not is_plain)

    def _seen(self, field):
        return json.loads(self._run("return JSON.stringify(window[arguments[0]][arguments[1]])", self.name, field))

    def reports(self):
        return [(revision, dict(copy)) for revision, copy in self._seen("reports")]

    def warnings(self):
        return self._seen("warnings")

    def resets(self):
        return self._seen("resets")


@contextlib.contextmanager
def all_followers(programs, browser, urls):
    """Yields followers in Python and in Chromium, each directly and behind nginx. All begin with the first URL."""
    with proxies(programs.directory, urls) as proxied:
        browser.driver.get(f"{proxied[0]}/page")
        try:
            yield [
                InPython(programs, "Python", urls),
                InPython(programs, "Python behind nginx", proxied),
                InBrowser(browser, "Chromium", urls),
                InBrowser(browser, "Chromium behind nginx", proxied),
            ]
        finally:
            browser.driver.get("about:blank")


def catch_up(followers, history):
    """Waits until each follower has the present state, and checks all that it has reported."""
    for follower in followers:

        def is_current(follower=follower):
            reports = follower.reports()
            history.check(follower.name, reports)
            return reports and reports[-1][1] == history.state

        wait_for(f"{follower.name} reaches revision {history.revision}", is_current)
