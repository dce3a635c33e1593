"""Follows docs/guide/production.md, and then the pages that maintain and recover its cluster.

tools/manual/run starts this as root, with its own network and mounts.
This process is the workstation and the S3 service. The folder `site` has the three machines, and stand-ins for ssh,
scp, runuser and systemctl. Everything else is real: the addresses, TLS, the user kvorum and the permissions of its files.
"""

import json
import shutil
import ssl
import subprocess
import tempfile
import unittest
from pathlib import Path

from bucket import Bucket, Directory
from machines import Machine
from pages import CHECKOUT
from transcript import Terminal, blocks

SITE = CHECKOUT / "tools/manual/site"
WORKSTATION = "10.0.0.254"
MACHINES = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
S3_HOST = "s3.example.com"
AS_SHOP = "--cert certs/shop.crt --key certs/shop.key"
PATIENT_CURL = "curl --silent --fail --retry 60 --retry-delay 1 --retry-all-errors"


def sh(command, **options):
    subprocess.run(command, shell=True, check=True, **options)


def follow(reader, page, heading):
    found = blocks(CHECKOUT / "docs" / page, heading)
    assert found, f"{page} has no commands below {heading}"
    for block in found:
        reader.follow(block)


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
        # The members and the bucket write here until this process ends, so tools/manual/run removes it.
        self.work = work = Path(tempfile.mkdtemp())
        # The user kvorum may be unable to enter the checkout.
        work.chmod(0o755)
        shutil.copytree(SITE, work / "bin")
        (work / "bin/kvorum").touch()
        sh(f"mount --bind {shutil.which('kvorum')} {work}/bin/kvorum")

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
        self.machines = [Machine(address, self.environment) for address in MACHINES]

    def print_journals(self):
        for journal in sorted(self.work.glob("*.journal")):
            print(f"--- {journal.name}\n{journal.read_text()}")

    def test_commands_print_what_the_page_shows(self):
        self.workstation = terminal = Terminal(self.work, self.environment)
        self.addCleanup(terminal.close)
        self.addCleanup(self.print_journals)
        for block in blocks(CHECKOUT / "docs/guide/production.md"):
            terminal.follow(block)

        # A busy machine may need a second `doctor`, but no attempt may come before the members read the verification.
        self.assertNotIn("backup-unverified", "".join(terminal.outputs))
        # The page abbreviates the plan of the dry run, which must not warn that a setting would be lost.
        self.assertNotIn("warning: the setting", "".join(terminal.outputs))

        # What the page says beside its commands.
        secrets = "cat certs/* *.password backup.key | sha256sum"
        before = terminal.run(secrets).output
        terminal.run(blocks(CHECKOUT / "docs/guide/production.md")[0].text)
        terminal.expect(secrets, before)
        terminal.expect("kvorum auth status", "authentication is on…")
        without_certificate = "kvorum get shop/drill --endpoints 10.0.0.1:2379 --cacert certs/ca.crt"
        terminal.expect(without_certificate, "error: …certificate…")
        terminal.expect(f"{without_certificate} --user root < root.password", "error: …certificate…")
        terminal.expect(f"kvorum user list {AS_SHOP}", "error: …permission denied…")
        terminal.expect(f"kvorum user list {AS_SHOP} --user root < root.password", "root\nshop")
        terminal.expect(f"kvorum get shop/drill {AS_SHOP} --user shop < shop.password", "hello")
        terminal.expect("kvorum user list --token-file shop.token", "error: …permission denied…")
        terminal.expect("kvorum settings set history 24h", "…")
        for address in MACHINES:
            terminal.expect(f"curl --silent --fail {address}:2381/metrics", "…\nkvorum_backup_failing 0\n…")
        # The other steps of this page need Prometheus.
        terminal.follow(blocks(CHECKOUT / "docs/guide/alerts.md")[0])

        self.use_the_settings_of_a_member()
        self.renew_and_restart()
        self.lose_one_member()
        self.lose_the_quorum()
        self.return_to_an_earlier_time()
        self.roll_back_a_finished_upgrade()
        self.rehearse_a_recovery()

    def use_the_settings_of_a_member(self):
        a = self.machines[0]
        a.expect("kvorum doctor", "using the settings in /etc/kvorum/kvorum.toml…\n…\nNo problems found.\n…")
        # Neither the caller's proxy nor the caller's endpoint may be mixed into the member's variables.
        astray = " ".join(f"{name}=http://127.0.0.1:1" for name in ("ALL_PROXY", "AWS_ENDPOINT_URL_S3"))
        a.expect(f"{astray} kvorum backup list", "using the settings…\nkept …\n…")
        a.expect("kvorum get shop/drill --timeout 500ms", "error: …127.0.0.1:2379…/etc/kvorum/kvorum.toml…")
        a.expect("setpriv --reuid 1000 kvorum status", "…\nerror: cannot read /etc/kvorum.env: permission denied…")

        # A server at the default address comes first, unless the command cannot pass its TLS.
        for flag, printed in [("", "NAME …\nother 127.0.0.1:2379 leader …"), ("--auto-tls", "using the settings…\n…")]:
            serve = f"kvorum serve --name other --data-dir /var/lib/other --listen-metrics 127.0.0.1:2381 {flag}"
            with a.running(serve):
                a.expect(f"{PATIENT_CURL} 127.0.0.1:2381/readyz", "ok")
                a.expect("kvorum status", printed)

    def renew_and_restart(self):
        follow(self.workstation, "guide/tls.md", "Renew a certificate")
        follow(self.machines[0], "guide/upgrade.md", "Upgrade a cluster")
        self.expect_value("hello")

    def lose_one_member(self):
        a, b, c = self.machines
        b.lose_disk()
        a.expect("kvorum status --can-stop --timeout 1s", "…\nerror: a cannot stop: …until b runs…")
        b.start()
        follow(a, "guide/emergencies.md", "One member has lost its data")
        self.expect_value("hello")

        # A damaged entry at the very end would count as an unfinished write.
        for value in ["to-be-damaged", "after-the-damage"]:
            put = f"kvorum put shop/drill {value} --context prod --endpoints {c.address}:2379 --timeout 60s"
            self.workstation.expect(put, "OK")
        self.expect_value("after-the-damage")
        c.damage_log("to-be-damaged")
        c.start()
        follow(a, "guide/emergencies.md", "One member has lost its data")
        self.expect_value("after-the-damage")
        self.assertTrue(any(c.data_dir.glob("set-aside-*")))

    def lose_the_quorum(self):
        a, b, c = self.machines
        # The survivor lacks a write that the backup has.
        a.crash()
        self.write("before-two-losses")
        b.lose_disk()
        c.lose_disk()
        self.start_all()
        advice = "Fix: …`kvorum recover`…s3://backups/prod…"
        a.expect("kvorum doctor", f"…\nCRITICAL no-leader\n…\n{advice}\n…\nCause: …b is waiting…\n…")
        follow(a, "guide/emergencies.md", "Recover from quorum loss")
        self.expect_value("before-two-losses")

        self.write("before-three-losses")
        for machine in self.machines:
            machine.lose_disk()
        self.start_all()
        b.expect("kvorum doctor --timeout 2s", "…\nCause: …`kvorum recover`…\n…\nerror: no member could check…")
        # The page's command, whose plan now has no survivor.
        b.expect("kvorum recover", "…\na is empty\n…\nRecovered revision …; cluster … serves with a, b, c.")
        self.expect_value("before-three-losses")

    def return_to_an_earlier_time(self):
        # The page's revision lies two recoveries back.
        follow(self.machines[2], "guide/backup.md", "Restore")
        self.expect_value("hello")
        follow(self.machines[0], "guide/backup.md", "Verify the backup")

    def roll_back_a_finished_upgrade(self):
        """The binary stays, but the settings get `initial-cluster`, which the Production page of 0.5.0 writes."""
        set_aside, restore = blocks(CHECKOUT / "docs/guide/upgrade.md", "Roll back")
        self.workstation.expect("kvorum snapshot save ~/before-upgrade.snapshot", "…")
        self.write("after-the-snapshot")
        for machine in self.machines:
            edits = "s/^discover/initial-cluster/; s,backups/prod,backups/second,"
            machine.expect(f"sed -i '{edits}' /etc/kvorum/kvorum.toml", "")
            machine.follow(set_aside)
        self.machines[0].expect(restore.text.replace("/root/", f"{self.work}/"), "…")
        self.start_all()
        self.expect_value("hello")

    def rehearse_a_recovery(self):
        """The machines stand in for new ones. `tests/operator/run --rehearsals` adds an original that still runs."""
        for machine in self.machines:
            machine.lose_disk()
            edits = "s/^initial-cluster/discover/; s,backups/second,backups/drill,"
            machine.expect(f"sed -i '{edits}' /etc/kvorum/kvorum.toml", "")
        self.start_all()
        follow(self.machines[0], "guide/backup.md", "Rehearse a recovery")
        self.expect_value("after-the-snapshot")

    def start_all(self):
        for machine in self.machines:
            machine.start()
        for address in MACHINES:
            self.workstation.expect(f"{PATIENT_CURL} {address}:2381/livez", "…")

    def write(self, value):
        """Returns when the backup has the value."""
        written = self.workstation.run(f"kvorum put shop/drill {value} -o json --timeout 60s")
        revision = json.loads(written.output.strip().splitlines()[-1])["revision"]
        self.workstation.expect("kvorum backup list s3://backups/prod", f"…\nkept … to revision {revision} (…\n…")

    def expect_value(self, value):
        """Each member has the value, and the users still apply."""
        for address in MACHINES:
            get = f"kvorum get --context prod --endpoints {address}:2379 --timeout 60s {AS_SHOP}"
            self.workstation.expect(f"{get} shop/drill", value)
        self.workstation.expect(f"kvorum get other/drill --timeout 60s {AS_SHOP}", "error: …permission denied…")


if __name__ == "__main__":
    unittest.main()
