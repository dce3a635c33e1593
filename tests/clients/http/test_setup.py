"""The guide's first commands, and its server for tests."""

import os
import runpy
import tempfile

import pytest
from guide import BLOCKS, CURL_LINES
from members import Kvorum, free_port
from store import http, records

KVORUM = os.environ["KVORUM"]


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
        assert any('"key":"shop/flags/dark-mode","value":"on"' in line for line in curl.lines())
        assert "lease" in records("http://127.0.0.1:7401", "shop/services/")["shop/services/web-1"]
