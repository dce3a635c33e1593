"""How scripts start a cluster: real members on loopback. Python imports this module, and other languages use `run`.

Every process that is started here is ended here, by its own handle. `kvorum serve` ends even if the script is killed.
"""

import contextlib
import itertools
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import NoReturn, Self

from gateway import get, metrics
from processes import Process
from waiting import Overdue, Violation, until

START_TIMEOUT = 60.0
STOP_TIMEOUT = 15.0
LOG_LINES_SHOWN = 30
# Below the range that the system takes for outgoing connections, so that a restart finds its ports free.
PORTS = range(20000, 29000)
# Scripts that run side by side begin at different places.
_next_ports = itertools.islice(itertools.cycle(PORTS), os.getpid() * 31 % len(PORTS), None)


def fail(text: str) -> NoReturn:
    print(f"error: {text}", file=sys.stderr)
    sys.exit(1)


def ended_by_signals() -> None:
    """SIGTERM and SIGHUP end the script as Ctrl-C does: through the handlers that stop the clusters."""

    def stop(_signal: int, _frame: object) -> NoReturn:
        raise KeyboardInterrupt

    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, stop)


def free_port() -> int:
    for port in itertools.islice(_next_ports, len(PORTS)):
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", port))
            return port
    fail(f"no port from {PORTS[0]} to {PORTS[-1]} is free")


def free_ports(count: int) -> list[int]:
    """Ports that nobody listens on, and that differ from those of earlier calls."""
    return [free_port() for _ in range(count)]


class Cluster:
    """New members on loopback. A context: leaving it stops them and deletes their data.

    A kind of cluster is a subclass with a `command`.
    """

    name = ""
    directory: str
    client_ports: list[int]
    peer_ports: list[int]

    def __init__(self, program: str, parent: str | None = None, size: int = 3) -> None:
        self.program = program
        self.parent = parent or tempfile.gettempdir()
        self.size = size
        self.processes: dict[int, Process] = {}

    def __enter__(self) -> Self:
        self.directory = tempfile.mkdtemp(prefix=self.name + "-", dir=self.parent)
        try:
            self.prepare()
            for n in range(self.size):
                self.start(n)
            self.wait_until_ready()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for process in self.processes.values():
            process.terminate()
        deadline = time.monotonic() + STOP_TIMEOUT
        for n, process in list(self.processes.items()):
            process.ends_within(max(0.0, deadline - time.monotonic()))
            self.kill(n)
        shutil.rmtree(self.directory, ignore_errors=True)

    def prepare(self) -> None:
        """Runs when the directory exists, before the first member starts."""
        self.client_ports = free_ports(self.size)
        self.peer_ports = free_ports(self.size)

    def command(self, n: int) -> list[str]:
        raise NotImplementedError

    def member_name(self, n: int) -> str:
        return f"n{n}"

    def host(self, n: int) -> str:
        return "127.0.0.1"

    def client(self, n: int) -> str:
        return f"{self.host(n)}:{self.client_ports[n]}"

    def peer(self, n: int) -> str:
        return f"{self.host(n)}:{self.peer_ports[n]}"

    def advertised_peer(self, n: int) -> str:
        """With `etcd_flags`, a subclass can put a proxy in front of the peer port."""
        return self.peer(n)

    def probe_port(self, n: int) -> int:
        """The port of 127.0.0.1 that serves a member's metrics and health without TLS."""
        return self.client_ports[n]

    def data_dir(self, n: int) -> str:
        return os.path.join(self.directory, self.member_name(n))

    def log_path(self, n: int) -> Path:
        return Path(f"{self.data_dir(n)}.log")

    def initial_cluster(self, scheme: str = "") -> str:
        return ",".join(f"{self.member_name(n)}={scheme}{self.peer(n)}" for n in range(self.size))

    def etcd_flags(self, n: int) -> list[str]:
        return [
            f"--name={self.member_name(n)}",
            f"--data-dir={self.data_dir(n)}",
            f"--listen-client-urls=http://{self.client(n)}",
            f"--advertise-client-urls=http://{self.client(n)}",
            f"--listen-peer-urls=http://{self.peer(n)}",
            f"--initial-advertise-peer-urls=http://{self.advertised_peer(n)}",
            f"--initial-cluster={self.initial_cluster('http://')}",
        ]

    def start(self, n: int) -> None:
        self.processes[n] = Process(self.command(n), {}, self.log_path(n))

    def kill(self, n: int) -> None:
        with self.processes.pop(n) as process:
            process.kill()

    def kill_all(self) -> None:
        for process in self.processes.values():
            process.kill()
        for n in list(self.processes):
            self.kill(n)

    def check_members(self) -> None:
        for n, process in list(self.processes.items()):
            if not process.is_alive():
                raise Violation(f"a member of {self.name} ended with code {process.returncode}\n{self.log_tail(n)}")

    def pids(self) -> list[int]:
        return [process.pid for process in self.processes.values()]

    def endpoints(self) -> str:
        return ",".join(self.client(n) for n in range(self.size))

    def leader(self) -> str:
        """The client address of the leader."""
        for n in range(self.size):
            if metrics(self.probe_port(n)).get("etcd_server_is_leader") == 1:
                return self.client(n)
        fail(f"{self.name} has no leader")

    def wait_until_idle(self, seconds_max: int) -> None:
        """Waits until the members together use less than a tenth of a core, so that they disturb no other cluster."""

        def used() -> float:
            return sum(metrics(self.probe_port(n))["process_cpu_seconds_total"] for n in range(self.size))

        for _ in range(2 * seconds_max):
            before = used()
            time.sleep(0.5)
            if used() - before < 0.05:
                return
        fail(f"{self.name} is still busy {seconds_max} s after its load")

    def wait_until_ready(self) -> None:
        """Every member answers, and knows a leader."""
        self._wait_for_all("has a leader", lambda port: metrics(port).get("etcd_server_has_leader") == 1)

    def wait_until_serving(self) -> None:
        """Every member passes its readiness probe."""
        self._wait_for_all("serves", lambda port: get(port, "/readyz", timeout_s=5)[0] == 200)

    def _wait_for_all(self, state: str, probe: Callable[[int], bool]) -> None:
        for n in range(self.size):
            self.wait_until(f"{self.name} {state}", lambda n=n: probe(self.probe_port(n)), START_TIMEOUT, member=n)

    def wait_until(
        self, expectation: str, condition: Callable[[], object], seconds: float, pause_s: float = 0.05, member: int = 0
    ) -> None:
        """Ends the script as soon as any member ends, or at the deadline with the log of `member`."""

        def holds() -> object:
            self.check_members()
            return condition()

        try:
            until(expectation, holds, seconds, pause_s)
        except Overdue as overdue:
            fail(f"{overdue}\n{self.log_tail(member)}")
        except Violation as violation:
            fail(str(violation))

    def restart(self, n: int, kvorum: str) -> float:
        """Kills a member. Returns the seconds from its next start until it answers a linearizable read."""
        self.kill(n)
        started = time.monotonic()
        self.start(n)
        self.wait_until_ready()
        read = [kvorum, "etcdctl", "--endpoints", self.client(n), "--command-timeout", "60s"]
        subprocess.run([*read, "get", "bench/"], check=True, stdout=subprocess.DEVNULL, timeout=120)
        return time.monotonic() - started

    def log(self, n: int) -> str:
        return self.log_path(n).read_text(errors="replace")

    def log_tail(self, n: int) -> str:
        lines = self.log(n).strip().splitlines()
        return "\n".join([f"--- end of the log of {self.member_name(n)}", *lines[-LOG_LINES_SHOWN:]])


class Kvorum(Cluster):
    name = "kvorum"

    def command(self, n: int) -> list[str]:
        command = [self.program, "serve", "--until-stdin-closes"]
        command += ["--name", self.member_name(n), "--data-dir", self.data_dir(n)]
        command += ["--listen-client", self.client(n), "--listen-peer", self.peer(n)]
        return [*command, "--initial-cluster", self.initial_cluster_of(n)]

    def initial_cluster_of(self, n: int) -> str:
        """A subclass can divide its members among several clusters."""
        return self.initial_cluster()

    def certify(self, *subject: str) -> None:
        """Creates a certificate in the folder `certs`, and the first time the authority that signs it."""
        command = [self.program, "cert", *subject, "--dir", f"{self.directory}/certs"]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


class Etcd(Cluster):
    name = "etcd"

    def command(self, n: int) -> list[str]:
        # Room for a long run: the default of 2 GiB would end it.
        return [self.program, *self.etcd_flags(n), "--quota-backend-bytes", str(8 << 30), "--log-level", "warn"]


class EtcdRef(Etcd):
    """The etcd of `tools/etcd-ref/server`. It takes ports instead of URLs."""

    def command(self, n: int) -> list[str]:
        return [*super().command(n), "--client-port", str(self.client_ports[n]), "--peer-port", str(self.peer_ports[n])]
