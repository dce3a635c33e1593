"""The guide's first commands, its TLS and login, and its server for tests."""

import os
import re
import runpy
import subprocess
import tempfile

import pytest
from guide import BLOCKS, CURL_LINES, PAGE, wait_for
from members import Kvorum, free_port
from store import http, records

KVORUM = os.environ["KVORUM"]
USERS = """
[users.root]
password-file = "password"

[users.shop]
password-file = "password"
roles = ["shop"]

[roles.shop]
permissions = [
    { access = "readwrite", prefix = "flags/" },
    { access = "readwrite", prefix = "services/" },
    { access = "readwrite", prefix = "jobs/" },
]
"""


def printed_fixture():
    with tempfile.NamedTemporaryFile("w", suffix=".py") as file:
        print(BLOCKS["conftest.py"], file=file, flush=True)
        return runpy.run_path(file.name)["kvorum_url"]


first, second, third = (printed_fixture() for _ in range(3))


@pytest.fixture
def installed(tmp_path, monkeypatch):
    (tmp_path / "kvorum").symlink_to(KVORUM)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)


def test_servers_for_tests_run_side_by_side(installed, first, second, third):
    urls = [first, second, third]
    # No request is retried, because a server is ready when it prints its URL.
    for url in urls:
        http.put(f"{url}/v1/keys/name", content=url, headers={"If-None-Match": "*"}).raise_for_status()
    assert [http.get(f"{url}/v1/keys/name").text for url in urls] == urls


def test_curl_lines_write_and_follow(tmp_path, programs):
    class AtDefaultPort(Kvorum):
        def prepare(self):
            self.client_ports, self.peer_ports = [7401], [free_port()]

    with AtDefaultPort(KVORUM, str(tmp_path), size=1) as cluster:
        cluster.wait_until_serving()
        *puts, watch = CURL_LINES.splitlines()
        curl = programs.start(["bash", "-ec", "\n".join([*puts, f"exec {watch}"])])
        curl.wait_for_line("event: ready")
        assert any('"key":"flags/dark-mode","value":"on"' in line for line in curl.lines())
        assert "lease" in records("http://127.0.0.1:7401", "services/")["services/web-1"]


@pytest.mark.parametrize("login", ["password", pytest.param("certificate", marks=pytest.mark.full)])
def test_recipes_work_with_tls_and_authentication(tmp_path, programs, login):
    def kvorum(arguments):
        return subprocess.check_output([KVORUM, *arguments.split()], cwd=tmp_path, text=True, timeout=120)

    for subject in ("member n0 --host 127.0.0.1", "client root", "client shop"):
        kvorum(f"cert {subject}")
    (tmp_path / "users.toml").write_text(USERS)
    (tmp_path / "password").write_text("secret\n")

    address = f"127.0.0.1:{free_port()}"
    serve = f"""serve --data-dir data --listen-client {address} --listen-peer 127.0.0.1:{free_port()} --bcrypt-cost 4
        --cert-file certs/n0.crt --key-file certs/n0.key --client-cert-auth --trusted-ca-file certs/ca.crt"""
    programs.start([KVORUM, *serve.split()])
    as_root = f"""--context none --endpoints {address} --timeout 60s
        --cacert certs/ca.crt --cert certs/root.crt --key certs/root.key"""
    kvorum(f"auth apply users.toml {as_root}")

    module = BLOCKS["kv.py"] + BLOCKS["kv.py, continued"]
    if login == "certificate":
        [(old, new)] = re.findall("replace `(.*?)` with `(.*?)`", PAGE)
        module = module.replace(old, new)
    (tmp_path / "kv.py").write_text(module)
    password = {"SHOP_PASSWORD": "secret"} if login == "password" else {}
    flags = programs.python([f"https://{address}"], "flags.py", **password)
    worker = programs.python([f"https://{address}"], "worker.py", **password)

    kvorum(f"put flags/a on {as_root}")
    wait_for("the flag arrives", lambda: any('"flags/a": "on"' in line for line in flags.lines()), flags.warnings)
    kvorum(f"put jobs/queue/1 x {as_root}")
    worker.wait_for_line("jobs/queue/1 done")

    if login == "password":
        # Setting a password ends the user's tokens.
        kvorum(f"user passwd shop:secret {as_root}")
        kvorum(f"put jobs/queue/2 x {as_root}")
        worker.wait_for_line("jobs/queue/2 done")
