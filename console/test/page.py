"""The console in headless Chromium, as the tests use it."""

import contextlib
import functools
import json
import os
import urllib.parse

from selenium import webdriver
from selenium.common.exceptions import TimeoutException
from selenium.webdriver.chrome.options import Options
from selenium.webdriver.chrome.service import Service
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.support.ui import WebDriverWait

PATIENCE = 20
PROXY_NAME = "kv.test"
# What a user can reach: the topmost modal dialog, or else the page.
FRONT = "([...document.querySelectorAll('dialog[open]')].at(-1) ?? document)"


def route(view, **params):
    return f"#/{view}?" + urllib.parse.urlencode(params, quote_via=urllib.parse.quote)


class Page:
    def __init__(self, home=None):
        """The browser presents the client certificate that it finds below `home` to 127.0.0.1, without asking."""
        options = Options()
        options.accept_insecure_certs = True
        choice = {"https://127.0.0.1:*,*": {"setting": {"filters": [{}]}}}
        preferences = {"profile.content_settings.exceptions.auto_select_certificate": choice}
        options.add_experimental_option("prefs", preferences)
        # Containers have neither a user namespace for the sandbox nor much /dev/shm.
        for argument in ("--headless=new", "--no-sandbox", "--disable-dev-shm-usage", "--window-size=1280,900"):
            options.add_argument(argument)
        # Without a graphics card, an emulated one is slower than none. Pages in the cache would count as a leak.
        for argument in ("--disable-gpu", "--disable-features=BackForwardCache"):
            options.add_argument(argument)
        # A name that is not `localhost` makes a page insecure, as plain HTTP does elsewhere.
        options.add_argument(f"--host-resolver-rules=MAP {PROXY_NAME} 127.0.0.1")
        options.add_argument("--no-proxy-server")
        options.binary_location = "/usr/bin/chromium"
        options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
        environment = {**os.environ, "HOME": str(home)} if home else None
        self.driver = webdriver.Chrome(options=options, service=Service("/usr/bin/chromedriver", env=environment))
        self.run = self.driver.execute_script
        self.url = self.mouse = None

    def devtools(self, command, **parameters):
        return self.driver.execute_cdp_cmd(command, parameters)

    def open(self, url, fragment="#/", interval=400):
        """Loads the page without a login, and with a refresh interval that keeps tests short."""
        if self.url:
            self.driver.get("about:blank")
        settings = json.dumps(json.dumps({"interval": interval}))
        source = f"localStorage.setItem('kvorum-console', {settings}); sessionStorage.clear()"
        script = self.devtools("Page.addScriptToEvaluateOnNewDocument", source=source)
        self.driver.get(url + fragment)
        self.devtools("Page.removeScriptToEvaluateOnNewDocument", **script)
        self.url = url

    def go(self, view, **params):
        """Returns when the page has drawn the new view, which may still be loading."""
        self.run(
            """if (location.hash === arguments[0]) return;
            location.hash = arguments[0];
            return new Promise(drawn => addEventListener('hashchange', () => drawn(), { once: true }))""",
            route(view, **params),
        )

    @contextlib.contextmanager
    def windows(self, count):
        """Gives the present window and further ones. Unlike tabs, they are all visible, and so keep refreshing."""
        handles = [self.driver.current_window_handle]
        try:
            for _ in range(count):
                self.driver.switch_to.new_window("window")
                handles.append(self.driver.current_window_handle)
            yield handles
        finally:
            for handle in handles[1:]:
                self.driver.switch_to.window(handle)
                self.driver.close()
            self.driver.switch_to.window(handles[0])

    def wait(self, what, condition, seconds=PATIENCE):
        try:
            return WebDriverWait(self.driver, seconds, 0.05).until(lambda _: condition())
        except TimeoutException:
            raise AssertionError(f"waited for {what}; the page shows:\n{self.text('body')[:3000]}") from None

    def texts(self, selector):
        return self.run("return [...document.querySelectorAll(arguments[0])].map(e => e.innerText)", selector)

    def text(self, selector):
        return "\n".join(self.texts(selector))

    def sees(self, text, selector="body"):
        self.wait(f"{text!r} in {selector}", lambda: text in self.text(selector))

    def lacks(self, selector):
        self.wait(f"no {selector}", lambda: not self.texts(selector))

    def rows(self, label):
        """The cells of a table, with white space reduced to single blanks."""
        return self.run(
            "return [...document.querySelectorAll(`table[aria-label='${arguments[0]}'] tbody tr`)]"
            ".map(row => [...row.cells].map(cell => cell.innerText.replace(/\\s+/g, ' ').trim()))",
            label,
        )

    def column(self, label, number=0):
        return [row[number] for row in self.rows(label)]

    def lists(self, label, names):
        self.wait(f"{names} in the table {label}", lambda: self.column(label) == names)

    def click(self, name, within=""):
        """Clicks the link or button with this text or label, once nothing covers it.

        A click of WebDriver takes a dozen round trips to the browser; this takes one.
        """
        click = f"""const target = [...{FRONT}.querySelectorAll(arguments[1] + ' :is(a, button, summary, label)')]
              .find(e => !e.disabled && (e.ariaLabel ?? e.innerText.trim()) === arguments[0]);
            if (!target) return false;
            target.scrollIntoView({{ block: 'nearest' }});
            const {{ x, y, width, height }} = target.getClientRects()[0];
            if (!target.contains(document.elementFromPoint(x + width / 2, y + height / 2))) return false;
            target.focus();
            target.click();
            return true;"""
        self.wait(f"something to click named {name!r}", lambda: self.run(click, name, within))

    def point_at(self, name):
        """Moves the mouse onto a button."""
        find = f"""const target = [...{FRONT}.querySelectorAll('button:enabled')]
              .find(e => (e.ariaLabel ?? e.innerText.trim()) === arguments[0]);
            const box = target?.getBoundingClientRect();
            return box && {{ x: box.x + box.width / 2, y: box.y + box.height / 2 }}"""
        self.mouse = self.wait(f"the button {name!r}", lambda: self.run(find, name))
        self.devtools("Input.dispatchMouseEvent", type="mouseMoved", **self.mouse)

    def press_mouse(self, count):
        """Clicks where the mouse is. `count` is 2 for the second click of a double click."""
        for kind in ("mousePressed", "mouseReleased"):
            self.devtools("Input.dispatchMouseEvent", type=kind, button="left", clickCount=count, **self.mouse)

    def asks_before_leaving(self):
        return self.run("return !dispatchEvent(new Event('beforeunload', { cancelable: true }))")

    def element(self, selector):
        return self.wait(selector, lambda: self.run(f"return {FRONT}.querySelector(arguments[0])", selector))

    def fill(self, within="", **fields):
        enter = f"""const field = {FRONT}.querySelector(arguments[0]);
            field?.focus();
            field?.select();
            return field && document.execCommand(arguments[1] ? 'insertText' : 'delete', false, arguments[1]);"""
        for name, text in fields.items():
            self.wait(f"the field {name}", functools.partial(self.run, enter, f"{within} [name={name}]", text))

    def press(self, *keys):
        self.driver.switch_to.active_element.send_keys(*keys)

    def copied(self):
        """Copies the value with a real click, as browsers demand, and pastes it."""
        self.element(".value .actions [role=status] + button").click()
        self.sees("Copied as", ".value")
        self.run(
            """window.pasted = new Promise(resolve => addEventListener('paste', event => {
              event.preventDefault();
              resolve(event.clipboardData.getData('text/plain'));
            }, { once: true }))"""
        )
        self.element("[name=path]").send_keys(Keys.CONTROL, "v")
        return self.run("return pasted")

    def log_in(self, user, password):
        self.fill(".login", user=user, password=password)
        self.click("Log in", ".login")

    def is_healthy(self):
        self.sees("3 of 3 members up · n", ".summary")

    def errors(self):
        """The browser's errors since the last call, except for requests that failed, which tests provoke."""
        messages = [line["message"] for line in self.driver.get_log("browser") if line["source"] != "network"]
        # A member that starts allows other members' pages only once it knows their addresses. The page asks again.
        return [message for message in messages if not ("/status' from origin" in message and "CORS" in message)]

    def audit(self, name):
        """Runs axe-core in both themes. `KVORUM_SCREENSHOTS` names a directory for pictures of them."""
        self.lacks(".skeleton")
        if not self.run("return 'axe' in window"):
            with open(os.environ["AXE"]) as source:
                self.run(source.read())
        # Only colours differ between the themes.
        for scheme, only in (("dark", {"runOnly": ["color-contrast", "link-in-text-block"]}), ("light", {})):
            self.devtools("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
            violations = self.run(
                """return axe.run({ ...arguments[0], preload: false, resultTypes: ['violations'] }).then(result =>
                    result.violations.map(({ id, nodes }) => [id, nodes[0].html, nodes[0].failureSummary]))""",
                only,
            )
            if directory := os.environ.get("KVORUM_SCREENSHOTS"):
                self.driver.save_screenshot(os.path.join(directory, f"{name}-{scheme}.png"))
            assert violations == [], (name, scheme)

    def photograph(self, name):
        """Saves the whole page as a desktop and a phone show it, if `KVORUM_SCREENSHOTS` names a directory."""
        if not (directory := os.environ.get("KVORUM_SCREENSHOTS")):
            return
        for device, width, height in (("desktop", 1280, 1100), ("phone", 360, 1500)):
            size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
            self.devtools("Emulation.setDeviceMetricsOverride", **size)
            self.driver.save_screenshot(os.path.join(directory, f"{name}-{device}.png"))
        self.devtools("Emulation.clearDeviceMetricsOverride")

    def intercept(self, path, action, skip=0):
        """Runs JavaScript in place of the page's next call to a path. It has `send()` to make the real call."""
        self.run(
            f"""const [path, real] = [arguments[0], fetch];
            let skip = arguments[1];
            window.fetch = async (url, options) => {{
              const send = () => real(url, options);
              if (!url.endsWith(path) || options.body.includes('"success":[{{"request_range"') || skip-- > 0) {{
                return send();
              }}
              window.fetch = real;
              {action}
            }}""",
            path,
            skip,
        )

    def hold(self, path):
        """Delays the page's next write to a path until `release`."""
        self.intercept(path, "await new Promise(resolve => window.release = resolve); return send();")

    def is_held(self):
        self.wait("the call", lambda: self.run("return Boolean(window.release)"))

    def release(self):
        self.run("release(); delete window.release")

    def lose_answer(self, path, skip=0):
        """The page's next write to a path is applied, but its connection breaks."""
        self.intercept(path, "await send(); throw new TypeError('Failed to fetch');", skip)
