"""Follows docs/operations/production.md. tools/manual/run starts this as root, with its own network and mounts.

This process is the workstation and the S3 service. The folder `site` has the three machines, and stand-ins for ssh,
scp and systemctl. Everything else is real: the addresses, TLS, the user kvorum and the permissions of its files.
"""

import shutil
import ssl
import subprocess
import tempfile
import unittest
from pathlib import Path

from bucket import Bucket, Directory
from pages import CHECKOUT
from transcript import Terminal, blocks

SITE = CHECKOUT / "tools/manual/site"
WORKSTATION = "10.0.0.254"
MACHINES = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
S3_HOST = "s3.example.com"


def sh(command, **options):
    subprocess.run(command, shell=True, check=True, **options)


class BucketWithTls(Bucket):
    def __init__(self, work):
        self.work = work
        sh(f"kvorum cert member s3 --host {S3_HOST} --dir {work}/s3 && chmod a+rX {work}/s3 {work}/s3/ca.crt")
        super().__init__(Directory(work / "bucket"), seed=0)

    def server_bind(self):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.work / "s3/s3.crt", self.work / "s3/s3.key")
        self.socket = context.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        self.socket.bind((WORKSTATION, 443))


class Production(unittest.TestCase):
    def setUp(self):
        self.work = work = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, work)
        # The user kvorum may be unable to enter the checkout.
        work.chmod(0o755)
        shutil.copytree(SITE, work / "bin")
        (work / "bin/kvorum").touch()
        sh(f"mount --bind {shutil.which('kvorum')} {work}/bin/kvorum")
        self.addCleanup(sh, f"umount {work}/bin/kvorum")

        (work / "hosts").write_text(f"127.0.0.1 localhost\n{WORKSTATION} {S3_HOST}\n")
        sh(f"mount --bind {work}/hosts /etc/hosts")
        sh(f"ip link add site type bridge && ip address add {WORKSTATION}/24 dev site && ip link set site up")
        self.addCleanup(BucketWithTls(work).server_close)
        self.environment = {
            "PATH": f"{work}/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            "HOME": str(work),
            "SITE": str(work),
            "SSL_CERT_FILE": f"{work}/s3/ca.crt",
        }
        for address in MACHINES:
            sh(f"machine {address} {CHECKOUT}", env=self.environment)

    def print_journals(self):
        for journal in sorted(self.work.glob("*.journal")):
            print(f"--- {journal.name}\n{journal.read_text()}")

    def test_commands_print_what_the_page_shows(self):
        terminal = Terminal(self.work, self.environment)
        self.addCleanup(terminal.close)
        self.addCleanup(self.print_journals)
        for block in blocks(CHECKOUT / "docs/operations/production.md"):
            terminal.follow(block)

        # A busy machine may need a second `doctor`, but no attempt may come before the members read the verification.
        self.assertNotIn("backup-unverified", "".join(terminal.outputs))

        # What the page says beside its commands.
        terminal.expect("kvorum auth status", "authentication is on…")
        without_certificate = "kvorum get shop/drill --endpoints 10.0.0.1:2379 --cacert certs/ca.crt"
        terminal.expect(without_certificate, "error: …certificate…")
        terminal.expect(f"{without_certificate} --user root < root.password", "error: …certificate…")
        as_shop = "--cert certs/shop.crt --key certs/shop.key"
        terminal.expect(f"kvorum user list {as_shop}", "error: …permission denied…")
        terminal.expect(f"kvorum user list {as_shop} --user root < root.password", "root\nshop")
        terminal.expect(f"kvorum get shop/drill {as_shop} --user shop < shop.password", "hello")
        terminal.expect("kvorum settings set history 24h", "…")
        for address in MACHINES:
            terminal.expect(f"curl --silent --fail {address}:2381/metrics", "…\nkvorum_backup_failing 0\n…")


if __name__ == "__main__":
    unittest.main()
