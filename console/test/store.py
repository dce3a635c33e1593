"""Real members, and another client beside the page."""

import base64
import contextlib
import os
import re
import subprocess

from gateway import call, get, prefix_range
from gateway import encode as encoded
from members import Kvorum, free_ports
from page import PATIENCE
from processes import clean_environment

__all__ = ["KVORUM", "ME", "ROOT", "Store", "encoded", "free_ports", "get", "prefix_range", "served"]

KVORUM = os.environ["KVORUM"]
ROOT, ME = ("root", "r00t"), ("me", "secret of me")


class Store(Kvorum):
    token = None

    def __exit__(self, *error):
        # An orderly stop would wait for the browser's connections.
        self.kill_all()
        super().__exit__(*error)

    def url(self, n=0):
        return f"http://127.0.0.1:{self.client_ports[n]}/console/"

    def clients(self):
        return [self.client(n) for n in range(self.size)]

    def call(self, path, **request):
        headers = {"Authorization": self.token} if self.token else {}
        return call(self.client_ports[min(self.processes)], path, request, PATIENCE, headers)

    def put(self, pairs, lease=0):
        """Returns the last revision."""
        puts = [{"request_put": {"key": encoded(k), "value": encoded(v), "lease": lease}} for k, v in pairs.items()]
        answers = [self.call("kv/txn", success=puts[at : at + 128]) for at in range(0, len(puts), 128)]
        return int(answers[-1]["header"]["revision"])

    def records(self, prefix):
        records = self.call("kv/range", **prefix_range(prefix)).get("kvs", [])
        return {base64.b64decode(record["key"]): record for record in records}

    def values(self, prefix):
        return {key: base64.b64decode(record.get("value", "")) for key, record in self.records(prefix).items()}

    def delete(self, prefix):
        return int(self.call("kv/deleterange", **prefix_range(prefix))["header"]["revision"])

    def grant(self, seconds):
        return self.call("lease/grant", TTL=seconds)["ID"]

    def add_users(self):
        """`me` may write below `own/`."""
        self.call("auth/role/add", name="own")
        self.call("auth/role/grant", name="own", perm={"permType": "READWRITE", **prefix_range("own/")})
        for (name, password), role in ((ROOT, "root"), (ME, "own")):
            self.call("auth/user/add", name=name, password=password)
            self.call("auth/user/grant", user=name, role=role)

    def enable_auth(self):
        self.token = None
        self.call("auth/enable")
        self.token = self.call("auth/authenticate", name=ROOT[0], password=ROOT[1])["token"]


@contextlib.contextmanager
def served(*words):
    """Runs a command that serves the console, and gives the URL that it prints."""
    with subprocess.Popen([KVORUM, *words], stdout=subprocess.PIPE, text=True, env=clean_environment()) as process:
        try:
            url = re.compile(r"http://127\.0\.0\.1:\d+/(#\S+)?")
            yield next(found[0] for line in process.stdout if (found := url.search(line)))
        finally:
            process.terminate()
            process.communicate(timeout=PATIENCE)
    assert process.returncode == 0
