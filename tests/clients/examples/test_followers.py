"""Runs the examples that tests/clients/examples/run has extracted: `tools/python test_followers.py KVORUM [TEST...]`.

It needs a network of its own, in which it gives three members the addresses of the page. Their users come from
docs/guide/production.md, because the page says that its examples connect to that cluster.
"""

import contextlib
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

from members import Kvorum
from outages import frozen, killed, partitioned
from production import PORT, USERS, Production

CHECKOUT = Path(__file__).resolve().parents[3]
TARGET = CHECKOUT / "target"
KVORUM = sys.argv.pop(1)
PATIENCE_S = 60
# The Python example has no second block. It reads the variables of docs/guide/http.md.
CLUSTER = ["KV_URLS=" + ",".join(f"https://10.0.0.{n}:{PORT}" for n in (1, 2, 3)), "KVORUM_CACERT=certs/ca.crt"]
PYTHON_VARIABLES = {
    "plain": [f"KV_URLS=http://127.0.0.1:{PORT}"],
    "certified": [*CLUSTER, "KVORUM_CERT=certs/shop.crt", "KVORUM_KEY=certs/shop.key"],
    "refused": CLUSTER,
}


def programs(variant, token):
    folder = TARGET / "clients/examples" / variant
    classpath = (TARGET / "clients/java/classpath").read_text()
    python = ["env", *PYTHON_VARIABLES[variant], f"KVORUM_TOKEN={token}", TARGET / "tools/http-client/bin/python"]
    return {
        "Go": [folder / "main"],
        "Python": [*python, "-u", folder / "example.py"],
        "Java": ["java", "-XX:TieredStopAtLevel=1", "-cp", classpath, folder / "Example.java"],
        "Node.js": ["node", folder / "example.js"],
        "Rust": [TARGET / "clients/rust/target/debug/examples" / variant],
        "curl": ["bash", folder / "example.sh"],
    }


class Local(Kvorum):
    """Its first member has the address of the examples in plaintext."""

    def prepare(self):
        super().prepare()
        self.client_ports[0] = PORT


@contextlib.contextmanager
def without_peers(cluster, n):
    """A partition on loopback, where no link can be cut."""
    with frozen(cluster, (n + 1) % 3), frozen(cluster, (n + 2) % 3):
        yield


class Examples(unittest.TestCase):
    def setUp(self):
        self.work = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(self.work),
            "NODE_PATH": str(TARGET / "tools/node-client/node_modules"),
            "SHOP_PASSWORD": "secret",
        }
        self.identity = []
        self.token = ""

    def start(self, name, command):
        with open(self.work / f"{name}.log", "a") as log:
            process = subprocess.Popen(command, cwd=self.work, env=self.environment, stdout=log, stderr=log)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def output(self, name):
        return (self.work / f"{name}.log").read_text()

    def kvorum(self, arguments, members=(0, 1, 2)):
        endpoints = ",".join(map(self.cluster.client, members))
        command = [KVORUM, *arguments.split(), f"--endpoints={endpoints}", f"--timeout={PATIENCE_S}s", *self.identity]
        return subprocess.check_output(command, cwd=self.work, env=self.environment, text=True)

    def await_all(self, names, expectation, condition):
        """Waits until `condition` holds for each program, and prints the seconds that each needed."""
        started = time.monotonic()
        seconds = {}
        while waiting := [name for name in names if name not in seconds]:
            elapsed = time.monotonic() - started
            if elapsed > PATIENCE_S:
                logs = "".join(f"\n--- {name}\n{self.output(name)[-2000:]}" for name in waiting)
                self.fail(f"expected that {', '.join(waiting)} would {expectation}{logs}")
            seconds |= {name: round(elapsed) for name in waiting if condition(name)}
            time.sleep(0.1)
        print(f"seconds to {expectation}: {seconds}", flush=True)

    def await_config(self, names, *values):
        """Waits until the newest copy of each program has exactly these values."""

        def shows(name):
            copies = re.findall("^config:.*", self.output(name), re.MULTILINE)
            return copies and set(re.findall(r"value-(\w+)", copies[-1])) == set(values)

        self.await_all(names, f"show {' and '.join(values)}", shows)

    def reports(self, name):
        return len(re.findall("reading again|the copy may be stale", self.output(name)))

    def start_examples(self, variant):
        self.kvorum("put shop/config/first value-first")
        running = {}
        for name, command in programs(variant, self.token).items():
            # The owner of the last program would make the next transaction fail.
            self.kvorum("put shop/owner nobody")
            self.kvorum("del shop/owner")
            running[name] = self.start(name, command)
            self.await_config([name], "first")
            for text in ["get: hello", "txn: true", "lease: 60", "lock: held"]:
                self.assertIn(text, self.output(name).lower(), name)
        return running

    def start_cluster(self):
        self.cluster = self.enterContext(Production(KVORUM))
        (self.work / "certs").symlink_to(f"{self.cluster.directory}/certs")
        for certificate in (self.work / "certs").glob("*.crt"):
            (self.work / f"{certificate.stem}.password").write_text("secret\n")
        self.identity = ["--cacert=certs/ca.crt", "--cert=certs/root.crt", "--key=certs/root.key"]
        (self.work / "users.toml").write_text(USERS)
        self.kvorum("auth apply users.toml")
        self.token = self.kvorum("token create shop --name example").strip()

    def test_programs_with_one_endpoint_report_its_failure_and_catch_up(self):
        self.cluster = self.enterContext(Local(KVORUM))
        running = self.start_examples("plain")
        self.kvorum("put shop/config/second value-second")
        self.kvorum("del shop/config/first")
        self.await_config(running, "second")

        for fault in (without_peers, frozen, killed):
            with self.subTest(fault.__name__):
                before = {name: self.reports(name) for name in running}
                with fault(self.cluster, 0):
                    expectation = f"report a member that is {fault.__name__}"
                    self.await_all(running, expectation, lambda name, before=before: self.reports(name) > before[name])
                self.kvorum(f"put shop/config/second value-{fault.__name__}")
                self.await_config(running, fault.__name__)

    def test_programs_with_all_endpoints_survive_failures_and_a_compaction(self):
        self.start_cluster()
        running = self.start_examples("certified")

        # Some libraries choose their member at random, so each member fails in turn. Going backwards spares the
        # other programs, which move on to the next member, from meeting each fault three times.
        for fault in (partitioned, frozen, killed):
            with self.subTest(fault.__name__):
                for n in reversed(range(self.cluster.size)):
                    self.kvorum("get shop/config/first", [(n + 1) % 3])
                    self.kvorum("get shop/config/first", [(n + 2) % 3])
                    with fault(self.cluster, n):
                        value = f"{fault.__name__}{n}"
                        self.kvorum(f"put shop/config/first value-{value}", self.cluster.others(n))
                        self.await_config(running, value)

        # While the programs are paused, they lose their connections, their logins and the history that they need.
        for process in running.values():
            process.send_signal(signal.SIGSTOP)
        self.cluster.kill_all()
        self.cluster.start(1)
        self.cluster.start(2)
        self.kvorum("del shop/config/first")
        self.kvorum("put shop/config/second value-second")
        revision = self.kvorum("history shop/config/second").split()[0]
        self.kvorum(f"compact {revision}")
        for process in running.values():
            process.send_signal(signal.SIGCONT)

        self.await_config(running, "second")
        self.kvorum("put shop/config/third value-third")
        self.await_config(running, "second", "third")

    def test_programs_fail_without_their_certificate(self):
        self.start_cluster()
        running = {name: self.start(name, command) for name, command in programs("refused", self.token).items()}
        for name, process in running.items():
            with self.subTest(name):
                self.assertNotEqual(process.wait(PATIENCE_S), 0)
                self.assertNotIn("get: hello", self.output(name))
                # Each library has its own words for a handshake that the server has ended.
                reasons = (
                    "(?i)certificate.*required|deadline exceeded|closed|broken.?pipe|connection reset|no connection"
                    "|disconnected|EOF occurred"
                )
                self.assertRegex(self.output(name), reasons)


if __name__ == "__main__":
    unittest.main()
