"""How scripts start a cluster: real members on loopback. Python imports this module, and other languages use `run`.

Every process that is started here is ended here, by its own handle. `kvorum serve` ends even if the script is killed.
"""

import contextlib
import http.client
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
from typing import NoReturn, Self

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


def get(port: int, path: str, timeout: float = 2.0) -> tuple[int, str]:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=timeout)
    try:
        connection.request("GET", path)
        answer = connection.getresponse()
        return answer.status, answer.read().decode()
    finally:
        connection.close()


def metrics(port: int) -> dict[str, float]:
    """The samples without labels of a member's metrics page."""
    _, page = get(port, "/metrics")
    samples: dict[str, float] = {}
    for line in page.splitlines():
        name, _, value = line.rpartition(" ")
        if name and not line.startswith("#") and "{" not in name:
            samples[name] = float(value)
    return samples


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
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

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
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(max(0.0, deadline - time.monotonic()))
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

    def probe_port(self, n: int) -> int:
        """The port of 127.0.0.1 that serves a member's metrics and health without TLS."""
        return self.client_ports[n]

    def data_dir(self, n: int) -> str:
        return os.path.join(self.directory, self.member_name(n))

    def initial_cluster(self, scheme: str = "") -> str:
        return ",".join(f"{self.member_name(n)}={scheme}{self.peer(n)}" for n in range(self.size))

    def etcd_flags(self, n: int) -> list[str]:
        return [
            f"--name={self.member_name(n)}",
            f"--data-dir={self.data_dir(n)}",
            f"--listen-client-urls=http://{self.client(n)}",
            f"--advertise-client-urls=http://{self.client(n)}",
            f"--listen-peer-urls=http://{self.peer(n)}",
            f"--initial-advertise-peer-urls=http://{self.peer(n)}",
            f"--initial-cluster={self.initial_cluster('http://')}",
        ]

    def start(self, n: int) -> None:
        with open(f"{self.data_dir(n)}.log", "ab") as log:
            environment = {k: v for k, v in os.environ.items() if not k.startswith(("KVORUM_", "ETCD_"))}
            self.processes[n] = subprocess.Popen(
                self.command(n), stdin=subprocess.PIPE, stdout=log, stderr=log, env=environment
            )

    def kill(self, n: int) -> None:
        with self.processes.pop(n) as process:
            process.kill()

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
        self._wait_for_all("has no leader", lambda port: metrics(port).get("etcd_server_has_leader") == 1)

    def wait_until_serving(self) -> None:
        """Every member passes its readiness probe."""
        self._wait_for_all("does not serve", lambda port: get(port, "/readyz", timeout=5)[0] == 200)

    def _wait_for_all(self, complaint: str, probe: Callable[[int], bool]) -> None:
        deadline = time.monotonic() + START_TIMEOUT
        for n in range(self.size):
            while True:
                for other, process in self.processes.items():
                    if process.poll() is not None:
                        fail(f"a member of {self.name} ended with code {process.returncode}\n{self.log_tail(other)}")
                with contextlib.suppress(OSError, http.client.HTTPException):
                    if probe(self.probe_port(n)):
                        break
                if time.monotonic() > deadline:
                    fail(f"{self.name} {complaint} after {START_TIMEOUT:.0f} s\n{self.log_tail(n)}")
                time.sleep(0.05)

    def restart(self, n: int, kvorum: str) -> float:
        """Kills a member. Returns the seconds from its next start until it answers a linearizable read."""
        self.kill(n)
        started = time.monotonic()
        self.start(n)
        self.wait_until_ready()
        read = [kvorum, "etcdctl", "--endpoints", self.client(n), "--command-timeout", "60s"]
        subprocess.run([*read, "get", "bench/"], check=True, stdout=subprocess.DEVNULL, timeout=120)
        return time.monotonic() - started

    def log_tail(self, n: int) -> str:
        with open(f"{self.data_dir(n)}.log", errors="replace") as log:
            lines = log.read().strip().splitlines() or ["it logged nothing"]
        return "\n".join([f"--- end of the log of {self.member_name(n)}", *lines[-LOG_LINES_SHOWN:]])

    def last_line(self, n: int) -> str:
        return self.log_tail(n).splitlines()[-1]


class Kvorum(Cluster):
    name = "kvorum"

    def command(self, n: int) -> list[str]:
        command = [self.program, "serve", "--until-stdin-closes"]
        command += ["--name", self.member_name(n), "--data-dir", self.data_dir(n)]
        command += ["--listen-client", self.client(n), "--listen-peer", self.peer(n)]
        return [*command, "--initial-cluster", self.initial_cluster()]

    def certify(self, *subject: str) -> None:
        """Creates a certificate in the folder `certs`, and the first time the authority that signs it."""
        command = [self.program, "cert", *subject, "--dir", f"{self.directory}/certs"]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
