"""Users who have only a certificate: in the browser, and in `kvorum ui`."""

import subprocess
import urllib.parse

import pytest
from page import Page
from proxy import proxy
from store import KVORUM, ROOT, Store, encoded, free_ports, served
from test_proxy import edit


class Certified(Store):
    """`alice` may write below `own/`. All origins may call the members, which must not give them her rights."""

    def prepare(self):
        super().prepare()
        self.metrics_ports = free_ports(self.size)
        for subject in (("member", "all", "--host", "127.0.0.1"), ("client", "root"), ("client", "alice")):
            self.certify(*subject)

    def file(self, name):
        return f"{self.directory}/certs/{name}"

    def probe_port(self, n):
        return self.metrics_ports[n]

    def command(self, n):
        tls = ["--cert-file", self.file("all.crt"), "--key-file", self.file("all.key")]
        tls += ["--trusted-ca-file", self.file("ca.crt"), "--client-cert-auth"]
        return [*super().command(n), *tls, "--cors", "*", "--listen-metrics", f"127.0.0.1:{self.probe_port(n)}"]

    def options_of(self, user):
        files = ["--cacert", self.file("ca.crt"), "--cert", self.file(f"{user}.crt"), "--key", self.file(f"{user}.key")]
        return ["--endpoints", self.endpoints(), *files]

    def run(self, command):
        words = [KVORUM, *command.split(), *self.options_of("root")]
        return subprocess.run(words, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


@pytest.fixture(scope="module")
def certified(tmp_path_factory):
    with Certified(KVORUM, str(tmp_path_factory.mktemp("certified"))) as store:
        for command in (
            "put own/a before",
            "put secret/a classified",
            f"user add root:{ROOT[1]}",
            "user grant-role root root",
            "user add alice --no-password",
            "role add own",
            "role grant-permission own readwrite own/ --prefix",
            "user grant-role alice own",
            "auth enable",
        ):
            store.run(command)
        yield store


@pytest.fixture
def alice(certified, tmp_path):
    """A browser that has the certificate of `alice`."""
    database, bundle = tmp_path / ".pki" / "nssdb", tmp_path / "alice.p12"
    database.mkdir(parents=True)
    pair = ["-in", certified.file("alice.crt"), "-inkey", certified.file("alice.key")]
    for command in (
        ["openssl", "pkcs12", "-export", *pair, "-out", bundle, "-passout", "pass:"],
        ["certutil", "-d", f"sql:{database}", "-N", "--empty-password"],
        ["pk12util", "-d", f"sql:{database}", "-i", bundle, "-W", ""],
    ):
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    page = Page(home=tmp_path)
    try:
        yield page
    finally:
        page.driver.quit()


def works_as_alice(page, store, url):
    url, fragment = urllib.parse.urldefrag(url)
    page.open(url, f"#{fragment}")
    page.go("keys")
    page.lists("Contents", ["own/"])
    page.is_healthy()
    assert page.text(".user strong") == "alice"
    edit(page, "own/a", url)
    assert store.run("get own/a") == url


def test_certificate_of_the_browser_names_the_user_of_the_own_page_only(alice, certified):
    own, other = (f"https://{certified.client(n)}" for n in (0, 1))
    works_as_alice(alice, certified, f"{own}/console/")
    alice.go("overview")
    alice.audit("certificate")

    # The page at `own` is now a page of another origin, with the browser's certificate for `other`.
    put = """const [url, body, options] = arguments;
        return fetch(url + '/v3/kv/put', { method: 'POST', credentials: 'include', body, ...options })
          .then(answer => answer.type === 'opaque' ? 'sent' : answer.status, () => 'blocked')"""
    body = f'{{"key": "{encoded("own/foreign")}"}}'
    asking = {"headers": {"Kvorum-Certificate-User": "true"}}
    assert alice.run(put, other, body, asking) == "blocked"
    assert alice.run(put, other, body, {**asking, "mode": "no-cors"}) == "sent"
    assert "foreign" not in certified.run("ls own/")
    assert alice.run(put, own, body, asking) == 200
    certified.run("del own/foreign")


def test_kvorum_ui_with_a_certificate_needs_the_printed_url(blank, certified, tmp_path):
    advice = "open the whole URL that kvorum ui printed"
    [port] = free_ports(1)
    with served("ui", "--listen", "127.0.0.1:0", *certified.options_of("alice")) as url:
        address = urllib.parse.urlsplit(url).netloc
        # With this default of nginx 1.29.7, nothing in a request shows the proxy.
        with proxy(tmp_path, port, [address], rules=f"proxy_http_version 1.1; proxy_set_header Host {address};"):
            blank.open(f"http://127.0.0.1:{port}/kv/")
            blank.sees(advice, "main")
        blank.open(f"http://{address}/")
        blank.sees(advice, "main")

        blank.driver.get(url)
        blank.sees("alice", ".user strong")
        assert "secret" not in blank.driver.current_url
        blank.driver.refresh()
        blank.sees("alice", ".user strong")


def test_kvorum_ui_lends_its_user_on_loopback_and_elsewhere_only_with_the_flag(blank, certified, capfd):
    ui = ["ui", "--listen", "127.0.0.1:0", *certified.options_of("alice")]
    with served(*ui) as url:
        works_as_alice(blank, certified, url)
        blank.click("Log out")
        blank.audit("login-or-certificate")
        blank.log_in(*ROOT)
        blank.go("keys", key="secret/a")
        blank.sees("classified", ".detail .code")
        blank.click("Log out")
        blank.click("Use the certificate of alice")
        blank.sees("No permission to see this key")

    public = [*ui, "--cors", "https://kv.example"]
    with served(*public) as url:
        # Without the secret.
        blank.open(urllib.parse.urldefrag(url).url, "#/keys")
        blank.element(".login")
        assert "alice" not in blank.text("body")
        asking = "return fetch(arguments[0], { headers: { 'Kvorum-Certificate-User': 'true' } }).then(a => a.status)"
        assert blank.run(asking, f"via/{certified.client(0)}/status") == 401
        blank.log_in(*ROOT)
        blank.is_healthy()
    assert "warning" not in capfd.readouterr().err

    with served(*public, "--lend-certificate") as url:
        works_as_alice(blank, certified, url)
    assert "warning: everybody who reaches this console" in capfd.readouterr().err
