"""Runs the examples that clients/examples/run has extracted: `test_followers.py KVORUM`.

It needs a network of its own, in which it gives three members the addresses of the page. Their users come from
docs/operations/production.md, because the page says that its examples connect to that cluster.
"""

import os
import re
import signal
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[2]
TARGET = CHECKOUT / "target"
KVORUM = sys.argv.pop(1)
HOSTS = {"a": "10.0.0.1", "b": "10.0.0.2", "c": "10.0.0.3"}
PATIENCE_S = 60
PRODUCTION = (CHECKOUT / "docs/operations/production.md").read_text()
[USERS] = re.findall(r"^cat > users.toml <<END\n(.*?)^END$", PRODUCTION, re.MULTILINE | re.DOTALL)


def programs(variant):
    folder = TARGET / "clients/examples" / variant
    classpath = (TARGET / "clients/java/classpath").read_text()
    return {
        "Go": [folder / "main"],
        "Python": [TARGET / "tools/python-client/bin/python", "-u", folder / "example.py"],
        "Java": ["java", "-XX:TieredStopAtLevel=1", "-cp", classpath, folder / "Example.java"],
        "Node.js": ["node", folder / "example.js"],
        "Rust": [TARGET / "clients/rust/target/debug/examples" / variant],
        "curl": ["bash", folder / "example.sh"],
    }


class Examples(unittest.TestCase):
    def setUp(self):
        self.work = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(self.work),
            "NODE_PATH": str(TARGET / "tools/node-client/node_modules"),
            "SHOP_PASSWORD": "secret",
        }
        self.connection = ""

    def start(self, name, command):
        with open(self.work / f"{name}.log", "a") as log:
            process = subprocess.Popen(command, cwd=self.work, env=self.environment, stdout=log, stderr=log)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def output(self, name):
        return (self.work / f"{name}.log").read_text()

    def kvorum(self, arguments):
        command = [KVORUM, *arguments.split(), *self.connection.split()]
        return subprocess.check_output(command, cwd=self.work, env=self.environment, text=True)

    def await_config(self, name, *values):
        """Waits until the program's newest copy has exactly these values."""
        deadline = time.monotonic() + PATIENCE_S
        while True:
            copies = re.findall("^config:.*", self.output(name), re.MULTILINE)
            if copies and set(re.findall(r"value-(\w+)", copies[-1])) == set(values):
                return
            self.assertLess(time.monotonic(), deadline, f"{name} does not show {values}:\n{self.output(name)}")
            time.sleep(0.1)

    def start_examples(self, variant):
        self.kvorum("put shop/config/first value-first --timeout 60s")
        running = {}
        for name, command in programs(variant).items():
            # The owner of the last program would make the next transaction fail.
            self.kvorum("put shop/owner nobody")
            self.kvorum("del shop/owner")
            running[name] = self.start(name, command)
            self.await_config(name, "first")
            for text in ["get: hello", "txn: true", "lease: 60", "lock: held"]:
                self.assertIn(text, self.output(name).lower(), name)
        return running

    def start_member(self, name):
        peers = ",".join(f"{peer}={host}:2380" for peer, host in HOSTS.items())
        flags = f"""serve --name {name} --data-dir {name} --initial-cluster {peers} --bcrypt-cost 4
            --listen-client {HOSTS[name]}:2379 --listen-peer {HOSTS[name]}:2380 --peer-auto-tls --client-cert-auth
            --cert-file certs/{name}.crt --key-file certs/{name}.key --trusted-ca-file certs/ca.crt"""
        return self.start(name, [KVORUM, *flags.split()])

    def start_cluster(self):
        for name, host in HOSTS.items():
            subprocess.run(["ip", "address", "replace", f"{host}/32", "dev", "lo"], check=True)
            self.kvorum(f"cert member {name} --host {host}")
        for user in re.findall(r"^kvorum cert client (\w+)$", PRODUCTION, re.MULTILINE):
            self.kvorum(f"cert client {user}")
            (self.work / f"{user}.password").write_text("secret\n")
        members = [self.start_member(name) for name in HOSTS]
        endpoints = ",".join(f"{host}:2379" for host in HOSTS.values())
        self.connection = f"--endpoints {endpoints} --cacert certs/ca.crt --cert certs/root.crt --key certs/root.key"
        (self.work / "users.toml").write_text(USERS)
        self.kvorum("auth apply users.toml")
        return members

    def test_copies_follow_puts_and_deletions_in_plaintext(self):
        self.start("member", [KVORUM, "serve", "--data-dir", "data"])
        running = self.start_examples("plain")
        self.kvorum("put shop/config/second value-second")
        self.kvorum("del shop/config/first")
        for name in running:
            self.await_config(name, "second")

    def test_copies_survive_a_compaction_and_the_loss_of_the_first_endpoint(self):
        members = self.start_cluster()
        running = self.start_examples("certified")

        # While the programs are paused, they lose their connections, their logins and the history that they need.
        for process in running.values():
            process.send_signal(signal.SIGSTOP)
        for member in members:
            member.kill()
            member.wait()
        self.start_member("b")
        self.start_member("c")
        self.kvorum("del shop/config/first --timeout 60s")
        self.kvorum("put shop/config/second value-second")
        revision = self.kvorum("history shop/config/second").split()[0]
        self.kvorum(f"compact {revision}")
        for process in running.values():
            process.send_signal(signal.SIGCONT)

        for name in running:
            with self.subTest(name):
                self.await_config(name, "second")
        self.kvorum("put shop/config/third value-third")
        for name in running:
            with self.subTest(name):
                self.await_config(name, "second", "third")

    def test_programs_fail_without_their_certificate(self):
        self.start_cluster()
        running = {name: self.start(name, command) for name, command in programs("refused").items()}
        for name, process in running.items():
            with self.subTest(name):
                self.assertNotEqual(process.wait(PATIENCE_S), 0)
                self.assertNotIn("get: hello", self.output(name))
                # Each library has its own words for a handshake that the server has ended.
                reasons = (
                    "(?i)certificate.*required|deadline exceeded|closed|broken.?pipe|connection reset|no connection"
                )
                self.assertRegex(self.output(name), reasons)


if __name__ == "__main__":
    unittest.main()
