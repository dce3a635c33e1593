"""publish-crates with the real Cargo and a registry on loopback, and publish-files with a stand-in for `gh`."""

import email.utils
import hashlib
import http.server
import json
import os
import subprocess
import tempfile
import threading
import time
import unittest
from pathlib import Path

HERE = Path(__file__).resolve().parent
# The order of their dependencies is not that of the alphabet.
CRATES = ["model", "client", "application"]


class Registry(http.server.HTTPServer):
    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.index = {}
        self.uploads = []
        # For the next upload of a crate: the seconds that it must wait, or the status of its answer.
        self.limits = {}
        self.statuses = {}
        self.closed_until = 0


class Handler(http.server.BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def answer(self, status, body):
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def part(self):
        return self.rfile.read(int.from_bytes(self.rfile.read(4), "little"))

    def do_GET(self):
        files = {f"/{name[:2]}/{name[2:4]}/{name}": row for name, row in self.server.index.items()}
        files["/config.json"] = {"dl": self.server.url, "api": self.server.url}
        self.answer(200 if self.path in files else 404, files.get(self.path))

    def do_PUT(self):
        registry = self.server
        crate = json.loads(self.part())
        checksum = hashlib.sha256(self.part()).hexdigest()
        name = crate["name"]
        registry.uploads.append(name)
        if name in registry.limits:
            registry.closed_until = time.time() + registry.limits.pop(name)
        if time.time() < registry.closed_until:
            moment = email.utils.formatdate(registry.closed_until, usegmt=True)
            self.answer(429, {"errors": [{"detail": f"Too many new crates. Please try again after {moment} or ask."}]})
            return
        status = registry.statuses.pop(name, 200)
        # With 504, only the answer is lost.
        if status in (200, 504):
            needed = [each | {"req": each["version_req"]} for each in crate["deps"]]
            registry.index[name] = crate | {"deps": needed, "cksum": checksum}
        self.answer(status, {} if status == 200 else {"errors": [{"detail": "planned"}]})


class Crates(unittest.TestCase):
    def setUp(self):
        self.registry = self.enterContext(Registry())
        threading.Thread(target=self.registry.serve_forever, args=[0.05]).start()
        self.addCleanup(self.registry.shutdown)
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("CARGO_")} | {
            "CARGO_HOME": str(self.root / "home"),
            "CARGO_REGISTRIES_MOCK_INDEX": f"sparse+{self.registry.url}/",
            "CARGO_REGISTRIES_MOCK_TOKEN": "token",
            "no_proxy": "127.0.0.1",
        }
        members = [*CRATES, "testkit"]
        (self.root / "Cargo.toml").write_text(f"[workspace]\nmembers = {sorted(members)}\ndefault-members = {CRATES}")
        dependency = ""
        for name in members:
            (self.root / name / "src").mkdir(parents=True)
            (self.root / name / "src/lib.rs").touch()
            package = f'[package]\nname = "{name}"\nversion = "1.0.0"\npublish = ["mock"]\n'
            (self.root / name / "Cargo.toml").write_text(package + dependency)
            dependency = f'[dependencies.{name}]\npath = "../{name}"\nversion = "=1.0.0"\nregistry = "mock"\n'
        self.check(["cargo", "generate-lockfile", "--offline"])

    def check(self, command, error=""):
        ran = subprocess.run(
            command, cwd=self.root, env=self.environment, capture_output=True, text=True, check=False, timeout=120
        )
        self.assertEqual(ran.returncode, 1 if error else 0, ran.stderr)
        self.assertIn(error, ran.stderr)

    def publish(self, error=""):
        self.check([HERE / "publish-crates", "mock"], error)

    def test_waits_until_the_time_that_the_registry_names(self):
        self.registry.limits["client"] = 3
        self.publish()
        self.assertEqual(self.registry.uploads, ["model", "client", "client", "application"])

    def test_second_run_continues_and_third_uploads_nothing(self):
        self.registry.limits["application"] = 24 * 3600
        self.publish("run this again to continue")
        self.registry.closed_until = 0
        for _ in range(2):
            self.publish()
            self.assertEqual(self.registry.uploads, [*CRATES, "application"])

    def test_repeats_a_failed_upload_but_not_one_whose_answer_was_lost(self):
        self.registry.statuses = {"model": 503, "client": 504}
        self.publish()
        self.assertEqual(self.registry.uploads, ["model", *CRATES])

    def test_does_not_build_on_a_crate_with_other_content(self):
        self.registry.statuses["client"] = 403
        self.publish("the registry refuses client 1.0.0")
        (self.root / "model/src/lib.rs").write_text("pub struct Changed;")
        self.publish("model 1.0.0 with other content")
        self.assertEqual(self.registry.uploads, ["model", "client"])


# The release is the folder ~/release, with ~/draft beside it. Uploads break off while ~/outage exists.
GH = """#!/bin/bash -e
case "$2 ${*:4}" in
'view --json isDraft'*) cat ~/draft ;;
'view --json assets'*) ls ~/release ;;
'create --draft'*) mkdir ~/release; echo true >~/draft ;;
'upload --clobber'*) for file in "${@:5}"; do cp "$file" ~/release; [ ! -e ~/outage ]; done ;;
'edit --draft=false') echo false >~/draft ;;
'download --dir'*) mkdir -p "$5"; cp ~/release/* "$5" ;;
*) exit 2 ;;
esac
"""


class Files(unittest.TestCase):
    def setUp(self):
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (self.root / "gh").write_text(GH)
        (self.root / "gh").chmod(0o755)
        (self.root / "packages").mkdir()

    def publish(self, content):
        (self.root / "packages/program").write_bytes(content)
        (self.root / "packages/SHA256SUMS").write_text(f"{hashlib.sha256(content).hexdigest()}  program\n")
        command = [HERE / "publish-files", "v1.0.0", self.root / "packages"]
        environment = {"HOME": str(self.root), "PATH": f"{self.root}:{os.environ['PATH']}"}
        return subprocess.run(command, env=environment, capture_output=True, check=False).returncode == 0

    def test_draft_is_completed_and_published_files_stay(self):
        (self.root / "outage").touch()
        self.assertFalse(self.publish(b"first"))
        self.assertEqual((self.root / "draft").read_text(), "true\n")
        (self.root / "outage").unlink()
        self.assertTrue(self.publish(b"second"))
        self.assertTrue(self.publish(b"third"))
        self.assertEqual((self.root / "release/program").read_text(), "second")

    def test_published_release_without_a_file_is_an_error(self):
        self.assertTrue(self.publish(b"first"))
        (self.root / "release/program").unlink()
        self.assertFalse(self.publish(b"first"))


if __name__ == "__main__":
    unittest.main()
