"""The console behind nginx: under another name, with a login of the proxy, and as `kvorum ui`."""

import urllib.parse

from page import PROXY_NAME
from proxy import KEEP_HOST, LOGIN, proxy
from store import KVORUM, ROOT, Store, free_ports, served


def edit(page, key, value):
    page.go("keys", key=key)
    page.click("Edit")
    page.fill(value=value)
    page.click("Save")
    page.sees(value, ".detail .code")


def pass_login_of_proxy(page, url):
    """The browser keeps the password, as after its dialog."""
    page.driver.get(url.replace("://", f"://{LOGIN}@") + "icon.svg")


def test_console_works_below_a_path_of_a_balancer_with_another_name(blank, tmp_path):
    (port,) = free_ports(1)
    origin = f"http://{PROXY_NAME}:{port}"

    class Hidden(Store):
        """As with pods, the browser has no route to the addresses of the members. Nothing listens on these ports."""

        def command(self, n):
            nowhere = f"http://127.0.0.1:{free_ports(1)[0]}"
            return [*super().command(n), "--cors", origin, "--advertise-client", nowhere]

    with Hidden(KVORUM, str(tmp_path)) as store, proxy(tmp_path, port, store.clients(), rules=KEEP_HOST):
        store.put({"behind": "first\r\n"})
        blank.open(f"{origin}/kv/", interval=100)
        blank.is_healthy()
        # Whichever member answers, the list stays the same.
        answered = set()

        def each_has_answered():
            assert blank.texts("table[aria-label=Members] strong") == ["n0", "n1", "n2"]
            answered.add(blank.run("return import('./api/state.js').then(({ state }) => state.probes.get('').name)"))
            return len(answered) == 3

        blank.wait("an answer of each member", each_has_answered)
        blank.wait("the roles", lambda: sorted(blank.column("Members", 1)) == ["follower", "follower", "leader"])

        blank.go("keys", key="behind")
        assert blank.run("return navigator.clipboard") is None
        assert blank.copied() == "first\r\n"
        blank.click("Edit")
        blank.fill(value="second")
        blank.click("Save")
        blank.wait("the write", lambda: store.values("behind") == {b"behind": b"second"})
        blank.driver.get("about:blank")


def test_unknown_name_without_tls_is_refused_with_the_setting_that_allows_it(blank, balancer):
    blank.driver.get(f"http://{PROXY_NAME}:{balancer}/kv/")
    blank.sees(f"--host-whitelist {PROXY_NAME} (for a web page, with --cors ORIGIN)", "body")


def test_page_under_a_listed_host_name_names_the_origin_that_it_needs(blank, tmp_path):
    (port,) = free_ports(1)
    origin = f"http://{PROXY_NAME}:{port}"

    class Listing(Store):
        def command(self, n):
            return [*super().command(n), "--host-whitelist", PROXY_NAME]

    with Listing(KVORUM, str(tmp_path)) as store, proxy(tmp_path, port, store.clients(), rules=KEEP_HOST):
        blank.open(f"{origin}/kv/", "#/keys")
        blank.sees(f"--cors {origin}", "main")
        blank.audit("unknown-name")
        blank.driver.get("about:blank")


def test_https_proxy_with_a_login_needs_no_setting_and_shows_a_lost_majority(blank, tmp_path):
    (port,) = free_ports(1)
    url = f"https://{PROXY_NAME}:{port}/kv/console/"
    with Store(KVORUM, str(tmp_path)) as store:
        store.put({"guarded": "classified"})
        store.add_users()
        store.enable_auth()
        store.certify("member", "proxy", "--host", PROXY_NAME)
        with proxy(tmp_path, port, store.clients(), certificate=f"{store.directory}/certs/proxy", has_login=True):
            pass_login_of_proxy(blank, url)
            blank.open(url)
            blank.log_in(*ROOT)
            blank.is_healthy()
            edit(blank, "guarded", "still classified")
            blank.click("Log out")

            store.kill(1)
            store.kill(2)
            blank.go("overview")
            blank.log_in(ROOT[0], "wrong")
            blank.sees("Wrong user or password.", "[role=alert]")
            blank.log_in(*ROOT)
            blank.sees("1 of 3 members up · no leader", ".summary")
            blank.sees("n1 does not answer.", ".findings")
            blank.audit("no-majority")
            blank.go("keys", key="guarded")
            blank.sees("a login shows only the state of the members", ".detail")
            assert "classified" not in blank.text("body")

            store.start(1)
            blank.sees("it was good only while the cluster had no leader")
            blank.log_in(*ROOT)
            blank.sees("still classified", ".detail .code")
            blank.driver.get("about:blank")
    # When the proxy's member wants a login, the page tries the others' own addresses, which stay closed to it.
    assert [error for error in blank.errors() if "CORS" not in error] == []


def test_kvorum_ui_works_behind_a_proxy_once_it_knows_the_origin(blank, store, tmp_path):
    store.put({"through/ui": "before"})
    (port,) = free_ports(1)
    origin = f"http://{PROXY_NAME}:{port}"
    # The first is what nginx sends if `proxy_pass` has an address.
    for rules in ("proxy_set_header Host 127.0.0.1;", KEEP_HOST):
        for flags in ((), ("--cors", origin)):
            with (
                served("ui", "--listen", "127.0.0.1:0", "--endpoints", store.endpoints(), *flags) as ui,
                proxy(tmp_path, port, [urllib.parse.urlsplit(ui).netloc], rules=rules, has_login=True),
            ):
                pass_login_of_proxy(blank, f"{origin}/kv/")
                blank.open(f"{origin}/kv/", "#/keys")
                if flags:
                    blank.is_healthy()
                    edit(blank, "through/ui", f"after {len(rules)}")
                else:
                    blank.sees(f"kvorum ui with --cors {origin}", "main")
                blank.driver.get("about:blank")


def test_login_at_kvorum_ui_keeps_the_login_of_its_proxy(blank, tmp_path):
    (port,) = free_ports(1)
    origin = f"http://{PROXY_NAME}:{port}"
    with Store(KVORUM, str(tmp_path)) as store:
        store.add_users()
        store.enable_auth()
        with (
            served("ui", "--listen", "127.0.0.1:0", "--endpoints", store.endpoints(), "--cors", origin) as ui,
            proxy(tmp_path, port, [urllib.parse.urlsplit(ui).netloc], rules=KEEP_HOST, has_login=True),
        ):
            pass_login_of_proxy(blank, f"{origin}/kv/")
            blank.open(f"{origin}/kv/")
            blank.log_in(*ROOT)
            blank.is_healthy()
            blank.driver.get("about:blank")
