"""The recipes as the application's user on the cluster of the Production page, directly and behind deploy/nginx.conf."""

import json
import os
import re
import ssl
import subprocess
from pathlib import Path

import httpx
import pytest
from counting import ROUNDS, count_under_kills
from guide import BLOCKS, EXPORTS, PAGE, wait_for
from nginx import shipped_balancer
from outages import killed
from production import TOKEN_COMMAND, USERS, Production

KVORUM = os.environ["KVORUM"]


class Workstation(Production):
    """The directory of the cluster stands for ~/prod."""

    def shell(self, script):
        home = self.directory
        environment = {"PATH": f"{home}/bin:{os.environ['PATH']}", "HOME": home}
        return subprocess.check_output(["bash", "-ec", script], cwd=home, env=environment, text=True, timeout=120)

    def kvorum(self, arguments):
        return self.shell(f"kvorum {arguments} --timeout 60s").strip()

    def set_up(self):
        home = Path(self.directory)
        (home / "bin").mkdir()
        (home / "bin/kvorum").symlink_to(KVORUM)
        (home / "users.toml").write_text(USERS)
        self.shell(f"""
            echo secret | tee root.password >shop.password
            kvorum context add prod --endpoints {self.endpoints()} \
                --cacert certs/ca.crt --cert certs/root.crt --key certs/root.key
            kvorum context use prod
            kvorum cert client nginx
            kvorum cert member server --host 127.0.0.1""")
        self.kvorum("auth apply users.toml")
        self.shell(TOKEN_COMMAND)
        exported = (line.split("=", 1) for line in self.shell(f"{EXPORTS}env").splitlines())
        self.variables = {name: value for name, value in exported if name.startswith("KV")}
        self.urls = self.variables["KV_URLS"].split(",")

    def settled_leader(self):
        for n in range(self.size):
            self.kvorum(f"get shop/none --prefix --context prod --endpoints {self.client(n)}")
        return int(re.search(r"^n(\d) .* leader ", self.kvorum("status"), re.MULTILINE)[1])

    def http(self, **headers):
        tls = ssl.create_default_context(cafile=f"{self.directory}/certs/ca.crt")
        tls.load_cert_chain(f"{self.directory}/certs/shop.crt", f"{self.directory}/certs/shop.key")
        return httpx.Client(verify=tls, timeout=60, headers=headers)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Workstation(KVORUM, str(tmp_path_factory.mktemp("production"))) as cluster:
        cluster.set_up()
        yield cluster


@pytest.fixture
def programs(programs, cluster):
    (programs.directory / "certs").symlink_to(f"{cluster.directory}/certs")
    programs.variables = cluster.variables
    cluster.kvorum("del --prefix shop/ --yes")
    return programs


@pytest.fixture
def proxy(tmp_path, cluster):
    with shipped_balancer(tmp_path, f"{cluster.directory}/certs") as url:
        yield url


@pytest.fixture
def http(cluster):
    with cluster.http(Authorization=f"Bearer {cluster.variables['KVORUM_TOKEN']}") as http:
        yield http


@pytest.mark.parametrize("way", ["directly", "behind nginx"])
def test_recipes_run_as_printed(cluster, programs, proxy, http, way):
    urls = cluster.urls if way == "directly" else [proxy]
    flags = programs.python(urls, "flags.py")
    worker = programs.python(urls, "worker.py")
    counter = programs.python(urls, "count.py", "2")
    programs.python(urls, "register.py", "web-1", "10.0.1.1:80")
    first = programs.python(urls, "elect.py", "10.0.1.1:80")
    wait_for("the first candidate leads", lambda: "leading" in "".join(first.lines()), first.warnings)
    second = programs.python(urls, "elect.py", "10.0.1.2:80")
    second.wait_for_line("following '10.0.1.1:80'")

    cluster.kvorum("put shop/flags/a on")
    wait_for("the flag arrives", lambda: any('"shop/flags/a": "on"' in line for line in flags.lines()), flags.warnings)
    cluster.kvorum("put shop/jobs/queue/1 x")
    worker.wait_for_line("'shop/jobs/queue/1' done")
    assert (counter.wait(60), counter.printed()) == (0, ["1", "2"])
    wait_for("the service registers", lambda: http.get(f"{urls[0]}/v1/keys/shop/services/web-1").is_success)

    first.kill()
    contenders = http.get(f"{urls[0]}/v1/keys?prefix=shop/leader/").json()["keys"]
    assert [record["version"] for record in contenders] == [1], "the candidates write without a change of leader"
    [lease] = (record["lease"] for record in contenders if record["value"] == "10.0.1.1:80")
    http.delete(f"{urls[0]}/v1/leases/{lease}").raise_for_status()
    wait_for("the second candidate leads", lambda: "leading" in second.lines()[-1], second.warnings)
    asking = programs.python(urls, "-c", "import elect; print(elect.leader())")
    assert (asking.wait(60), asking.printed()) == (0, ["10.0.1.2:80"])


def test_recipes_end_when_access_is_refused(cluster, programs):
    programs.python(cluster.urls, "-c", "import kv; kv.call('PUT', '/v1/keys/other/a')").wait_for_failure("403")
    programs.python(cluster.urls, "count.py", "1", KVORUM_CERT="").wait_for_failure("TLS fails with all members")

    token = cluster.kvorum("token create shop --name revoked")
    flags, worker = (programs.python(cluster.urls, name, KVORUM_TOKEN=token) for name in ("flags.py", "worker.py"))
    wait_for("the copy is ready", flags.lines, flags.warnings)
    cluster.kvorum("token revoke shop revoked")
    flags.wait_for_failure("401")
    worker.wait_for_failure("401")


@pytest.mark.full
def test_certificate_alone_logs_in(cluster, programs):
    [(old, new)] = re.findall("replace `(.*?)` with `(.*?)`", PAGE)
    (programs.directory / "kv.py").write_text(BLOCKS["kv.py"].replace(old, new))
    flags, worker = (programs.python(cluster.urls, name, KVORUM_TOKEN="") for name in ("flags.py", "worker.py"))
    wait_for("the copy is ready", flags.lines, flags.warnings)
    cluster.kvorum("put shop/jobs/queue/1 x")
    worker.wait_for_line("'shop/jobs/queue/1' done")


@pytest.mark.parametrize("keyed", [False, True])
def test_nginx_passes_what_members_take(cluster, programs, proxy, http, keyed):
    for number, (path, value) in enumerate([("a//b/./c", b"1"), ("%ff" * 4000, b"2"), ("large", b"x" * 1_500_000)]):
        headers = {"Idempotency-Key": f"passes-{number}"} if keyed else {}
        url = f"{proxy}/v1/keys/shop/{path}".replace("/./", "/%2E/")
        http.put(url, content=value, headers=headers).raise_for_status()
        assert http.get(url).content == value
    assert cluster.kvorum("get shop/a//b/./c") == "1"


def test_nginx_lends_nobody_its_certificate(cluster, proxy, http):
    with cluster.http() as anonymous:
        response = anonymous.get(f"{proxy}/v1/keys/shop/a", headers={"Kvorum-Certificate-User": "true"})
    assert response.status_code == 401
    tls = ssl.create_default_context(cafile=f"{cluster.directory}/certs/ca.crt")
    assert httpx.get(f"{proxy}/v1/keys/shop/a", headers=http.headers, verify=tls).status_code == 400
    assert http.get(f"{proxy}/metrics").status_code == 404


@pytest.mark.parametrize(
    ("method", "keyed", "statuses"), [("GET", False, {200}), ("POST", True, {200}), ("PUT", False, {200, 502})]
)
def test_nginx_repeats_only_what_is_safe(cluster, proxy, http, method, keyed, statuses):
    def send(number):
        path = {"GET": "keys?prefix=shop/", "POST": "txn", "PUT": "keys/shop/a"}[method]
        body = json.dumps({"then": [{"put": {"key": "shop/a", "value": ""}}]}) if method == "POST" else ""
        headers = {"Idempotency-Key": f"repeats-{number}"} if keyed else {}
        return http.request(method, f"{proxy}/v1/{path}", content=body, headers=headers).status_code

    with killed(cluster, (cluster.settled_leader() + 1) % cluster.size):
        assert {send(number) for number in range(cluster.size)} == statuses


@pytest.mark.parametrize(("total", "kills"), ROUNDS)
def test_count_is_exact_behind_shipped_nginx(cluster, programs, proxy, total, kills):
    count_under_kills(programs, proxy, cluster, cluster.settled_leader, total, kills)
    assert cluster.kvorum("get shop/orders") == str(total)
