"""Runs the release workflow's jobs `settings`, `files` and `images` as an ordinary user, as GitHub's runner does.

buildah is real; `gh` and the registry are stand-ins. Needs buildah and uidmap. Root runs the commands as `nobody`.
"""

import gzip
import http.server
import json
import os
import re
import shutil
import subprocess
import tempfile
import textwrap
import threading
import unittest
from pathlib import Path
from urllib.parse import unquote

from test_publish import GH

CHECKOUT = Path(__file__).resolve().parents[2]
WORKFLOW = (CHECKOUT / ".github/workflows/release.yaml").read_text()
TLS_HANDSHAKE = b"\x16"
# The user gets subordinate IDs, which only this mount namespace sees.
AS_NOBODY = """
echo nobody:100000:65536 >~/ids
for file in /etc/subuid /etc/subgid; do mount --bind ~/ids $file; done
chown -R nobody: ~
USER=nobody exec setpriv --reuid nobody --regid nogroup --clear-groups "$@"
"""
# The "binary" is a line that names its build and architecture.
BUILD = """
mkdir -p tree/data ~/artifact
for architecture in amd64 arm64; do
    echo "$BUILD $architecture" >tree/kvorum
    tools/package/images $architecture 1.0.0 tree ~/artifact/kvorum-1.0.0-images-$architecture.tar
done
cd ~/artifact
sha256sum *.tar >SHA256SUMS
"""


class Registry(http.server.ThreadingHTTPServer):
    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.uploads = []
        self.by_digest = {}
        self.by_tag = {}


class Handler(http.server.BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def handle(self):
        if not self.rfile.peek(1).startswith(TLS_HANDSHAKE):
            super().handle()

    def body(self):
        content = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        while "Transfer-Encoding" in self.headers and (
            part := self.rfile.read(int(self.rfile.readline(), 16) + 2)[:-2]
        ):
            content += part
        return content

    def answer(self, status, location="/"):
        self.send_response(status if "Authorization" in self.headers else 401)
        self.send_header("WWW-Authenticate", 'Basic realm="test"')
        self.send_header("Location", location)
        self.end_headers()

    def do_GET(self):
        self.answer(200)

    def do_HEAD(self):
        self.answer(404)

    def do_POST(self):
        self.answer(202)

    def do_DELETE(self):
        self.answer(204)

    def do_PATCH(self):
        content = self.body()
        self.server.uploads.append(content)
        self.answer(202, f"/{self.server.uploads.index(content)}")

    def do_PUT(self):
        if upload := re.fullmatch(r"/(\d+)\?digest=(.+)", unquote(self.path)):
            self.server.by_digest[upload[2]] = self.server.uploads[int(upload[1])]
        elif "sha256:" in self.path:
            self.server.by_digest[self.path.split("/")[-1]] = self.body()
        else:
            self.server.by_tag[self.path] = self.body()
        self.answer(201)


class Release(unittest.TestCase):
    def setUp(self):
        self.registry = self.enterContext(Registry())
        threading.Thread(target=self.registry.serve_forever, args=[0.05]).start()
        self.addCleanup(self.registry.shutdown)
        address = f"127.0.0.1:{self.registry.server_port}"

        self.home = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for folder in ("tools/package", "tools/release"):
            shutil.copytree(CHECKOUT / folder, self.home / folder)
        for file in ("tools/install", "tools/tools.toml"):
            shutil.copy(CHECKOUT / file, self.home / file)
        (self.home / "Cargo.toml").write_text('version = "1.0.0"\n')
        (self.home / "gh").write_text(GH)
        (self.home / "gh").chmod(0o755)
        settings = self.home / ".config/containers/registries.conf"
        settings.parent.mkdir(parents=True)
        settings.write_text(f'[[registry]]\nlocation = "{address}"\ninsecure = true\n')
        self.environment = dict.fromkeys(("HOME", "TMPDIR", "XDG_RUNTIME_DIR"), str(self.home)) | {
            "PATH": f"{self.home}:{os.environ['PATH']}",
            "GITHUB_REF_NAME": "v1.0.0",
            "IMAGE_PREFIX": f"{address}/team",
            "REGISTRY_USER": "user",
            "REGISTRY_PASSWORD": "password",
        }

    def step(self, script):
        user = ["unshare", "--mount", "bash", "-ec", AS_NOBODY, "bash"] if os.geteuid() == 0 else []
        command = [*user, "bash", "-eo", "pipefail", "-c", script]
        ran = subprocess.run(
            command, cwd=self.home, env=self.environment, capture_output=True, text=True, check=False, timeout=300
        )
        self.assertEqual(ran.returncode, 0, ran.stderr)

    def job(self, name):
        text = re.search(rf"^  {name}:\n((?:    .*\n)+)", WORKFLOW, re.MULTILINE)[1]
        self.step("rm -rf target")
        if "actions/download-artifact" in text:
            self.step("mkdir target; cp -r ~/artifact target/packages")
        for block, line in re.findall(r" run: (?:\|\n((?: {10}.*\n)+)|(.+))", text):
            self.step(line or textwrap.dedent(block))

    def test_a_missing_setting_is_named(self):
        with self.assertRaisesRegex(AssertionError, "CARGO_REGISTRY_TOKEN: parameter null or not set"):
            self.job("settings")
        self.environment["CARGO_REGISTRY_TOKEN"] = "token"
        self.job("settings")

    def test_images_have_the_published_binary_after_a_rerun(self):
        for build in ("first", "second"):
            self.step(f"BUILD={build}{BUILD}")
            self.job("files")
        self.job("images")

        stored = self.registry.by_digest
        self.assertEqual(len(self.registry.by_tag), 6)
        for index in self.registry.by_tag.values():
            images = {each["platform"]["architecture"]: each["digest"] for each in json.loads(index)["manifests"]}
            for architecture in ("amd64", "arm64"):
                [layer] = json.loads(stored[images[architecture]])["layers"]
                self.assertIn(f"first {architecture}".encode(), gzip.decompress(stored[layer["digest"]]))


if __name__ == "__main__":
    unittest.main()
