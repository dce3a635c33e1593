"""What the measurements share: clusters of real processes, their figures, and the document with the results.

Every process that is started here is ended here, by its own handle, whatever ends the script.
"""

import argparse
import functools
import http.client
import json
import os
import platform
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from typing import NoReturn, Self

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
DOCUMENT = os.path.join(ROOT, "docs", "performance.md")
OTHER_DOCUMENT = os.path.join(ROOT, "docs", "measurements.md")
START_TIMEOUT = 30.0
STOP_TIMEOUT = 15.0
IN_MEMORY = {"tmpfs", "ramfs", "devtmpfs"}


def fail(text: str) -> NoReturn:
    print(f"error: {text}", file=sys.stderr)
    sys.exit(1)


def ended_by_signals() -> None:
    """SIGTERM and SIGHUP end the script as Ctrl-C does: through the handlers that stop the clusters."""
    def stop(_signal: int, _frame: object) -> NoReturn:
        raise KeyboardInterrupt
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, stop)


def file_system(path: str) -> str:
    """The type of the file system that holds `path`."""
    path = os.path.realpath(path)
    best = ("", "unknown")
    with open("/proc/self/mountinfo") as mounts:
        for line in mounts:
            fields = line.split()
            mount, kind = fields[4], fields[fields.index("-") + 1]
            inside = path == mount or path.startswith(mount.rstrip("/") + "/")
            if inside and len(mount) >= len(best[0]):
                best = (mount, kind)
    return best[1]


def disk_bytes_written(path: str) -> int | None:
    """What the disk below `path` wrote since the system's start, whoever asked for it; `None` if it has no counter.
    (What /proc/PID/io tells of a process counts whole pages of the cache, up to 2 MiB for a byte that changed.)"""
    device = os.stat(path).st_dev
    with open("/proc/diskstats") as disks:
        for line in disks:
            fields = line.split()
            if (int(fields[0]), int(fields[1])) == (os.major(device), os.minor(device)):
                return int(fields[9]) * 512
    return None


def working_directory(parent: str) -> tuple[str, str]:
    """A new directory on a real file system; to be deleted by the caller."""
    os.makedirs(parent, exist_ok=True)
    kind = file_system(parent)
    if kind in IN_MEMORY:
        fail(f"--data-dir is on {kind}, in memory: an fsync there costs nothing; give a directory on a disk")
    return tempfile.mkdtemp(prefix="run-", dir=parent), kind


def binary(given: str | None) -> str:
    path = given or os.path.join(ROOT, "target", "release", "kvorum")
    if not os.path.isfile(path):
        fail(f"there is no {path}; run `cargo build --release`, or give --kvorum PATH")
    return os.path.abspath(path)


def free_ports(count: int) -> list[int]:
    """Ports below the range that the system takes for outgoing connections, so that restarts find them free."""
    ports: list[int] = []
    port = 20000 + os.getpid() * 31 % 9000
    while len(ports) < count:
        port += 1
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
        ports.append(port)
    return ports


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
    """New members on loopback. A context: leaving it stops them and deletes their data."""

    name = ""
    directory: str
    client_ports: list[int]
    peer_ports: list[int]

    def __init__(self, program: str, parent: str, size: int = 3) -> None:
        self.program, self.parent, self.size = program, parent, size
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> Self:
        self.directory = tempfile.mkdtemp(prefix=self.name + "-", dir=self.parent)
        ports = free_ports(2 * self.size)
        self.client_ports, self.peer_ports = ports[: self.size], ports[self.size :]
        try:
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
        for process in self.processes.values():
            try:
                process.wait(max(0.0, deadline - time.monotonic()))
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
        self.processes.clear()
        shutil.rmtree(self.directory, ignore_errors=True)

    def command(self, n: int) -> list[str]:
        raise NotImplementedError

    def start(self, n: int) -> None:
        with open(os.path.join(self.directory, f"n{n}.log"), "ab") as log:
            environment = {k: v for k, v in os.environ.items() if not k.startswith(("KVORUM_", "ETCD_"))}
            self.processes[n] = subprocess.Popen(
                self.command(n), stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment
            )

    def kill(self, n: int) -> None:
        process = self.processes.pop(n)
        process.kill()
        process.wait()

    def pids(self) -> list[int]:
        return [process.pid for process in self.processes.values()]

    def endpoints(self) -> str:
        return ",".join(f"127.0.0.1:{port}" for port in self.client_ports)

    def leader(self) -> str:
        """The client address of the leader."""
        for port in self.client_ports:
            if metrics(port).get("etcd_server_is_leader") == 1:
                return f"127.0.0.1:{port}"
        fail(f"{self.name} has no leader")

    def wait_until_idle(self, seconds_max: int) -> None:
        """Waits until the members together use less than a tenth of a core, so that they disturb no other cluster."""
        def used() -> float:
            return sum(metrics(port)["process_cpu_seconds_total"] for port in self.client_ports)
        for _ in range(2 * seconds_max):
            before = used()
            time.sleep(0.5)
            if used() - before < 0.05:
                return
        fail(f"{self.name} is still busy {seconds_max} s after its load")

    def wait_until_ready(self) -> None:
        """Every member answers, and knows a leader."""
        deadline = time.monotonic() + START_TIMEOUT
        for n, port in enumerate(self.client_ports):
            while True:
                process = self.processes[n]
                if process.poll() is not None:
                    fail(f"a member of {self.name} ended with code {process.returncode}: {self.last_line(n)}")
                try:
                    if metrics(port).get("etcd_server_has_leader") == 1:
                        break
                except (OSError, http.client.HTTPException):
                    pass
                if time.monotonic() > deadline:
                    fail(f"{self.name} has no leader after {START_TIMEOUT:.0f} s: {self.last_line(n)}")
                time.sleep(0.05)

    def restart(self, n: int, kvorum: str) -> float:
        """Kills a member. Returns the seconds from its next start until it answers a linearizable read."""
        self.kill(n)
        started = time.monotonic()
        self.start(n)
        self.wait_until_ready()
        read = [kvorum, "etcdctl", "--endpoints", self.endpoints().split(",")[n], "--command-timeout", "60s"]
        subprocess.run([*read, "get", "bench/"], check=True, stdout=subprocess.DEVNULL, timeout=120)
        return time.monotonic() - started

    def last_line(self, n: int) -> str:
        with open(os.path.join(self.directory, f"n{n}.log"), errors="replace") as log:
            lines = log.read().strip().splitlines()
        return lines[-1] if lines else "it logged nothing"


class Kvorum(Cluster):
    name = "kvorum"

    def command(self, n: int) -> list[str]:
        cluster = ",".join(f"n{i}=127.0.0.1:{port}" for i, port in enumerate(self.peer_ports))
        return [
            self.program, "serve", "--name", f"n{n}", "--data-dir", os.path.join(self.directory, f"n{n}"),
            "--listen-client", f"127.0.0.1:{self.client_ports[n]}",
            "--listen-peer", f"127.0.0.1:{self.peer_ports[n]}", "--initial-cluster", cluster,
        ]


@functools.cache
def slow_fsync_library() -> str:
    library = os.path.join(ROOT, "target", "slow_fsync.so")
    os.makedirs(os.path.dirname(library), exist_ok=True)
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, os.path.join(ROOT, "bench", "slow_fsync.c")], check=True)
    return library


def with_slow_fsync(command: list[str], micros: int) -> list[str]:
    """The command with a delay in each fsync. It has no effect on a static program."""
    return ["env", f"LD_PRELOAD={slow_fsync_library()}", f"SLOW_FSYNC_MICROS={micros}", *command]


class SlowDisks(Kvorum):
    """Each fsync takes 10 ms longer, as on cloud volumes."""

    name = "slow"

    def command(self, n: int) -> list[str]:
        return with_slow_fsync(super().command(n), 10_000)


class Etcd(Cluster):
    name = "etcd"

    def command(self, n: int) -> list[str]:
        client = f"http://127.0.0.1:{self.client_ports[n]}"
        peer = f"http://127.0.0.1:{self.peer_ports[n]}"
        cluster = ",".join(f"n{i}=http://127.0.0.1:{port}" for i, port in enumerate(self.peer_ports))
        return [
            self.program, "--name", f"n{n}", "--data-dir", os.path.join(self.directory, f"n{n}"),
            "--listen-client-urls", client, "--advertise-client-urls", client,
            "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
            "--initial-cluster", cluster,
            # Room for a long run: the default of 2 GiB would end it.
            "--quota-backend-bytes", str(8 << 30), "--log-level", "warn",
        ]


class EtcdRef(Etcd):
    """The etcd of `tools/etcd-ref/server`. It takes ports instead of URLs."""

    def command(self, n: int) -> list[str]:
        return [*super().command(n), "--client-port", str(self.client_ports[n]), "--peer-port", str(self.peer_ports[n])]


def first_line(command: list[str]) -> str:
    return subprocess.run(command, capture_output=True, text=True, timeout=10, check=True).stdout.splitlines()[0]


def etcd_program(given: str | None) -> str:
    if given:
        return shutil.which(given) or fail(f"--etcd: there is no program {given}")
    go = shutil.which("go") or fail("building etcd needs Go (https://go.dev/dl); install it, or give --etcd PATH")
    program = f"{ROOT}/target/tools/bin/etcd-newest"
    build = [go, "build", "-modfile=newest.mod", "-trimpath", "-buildvcs=false", "-o", program, "./server"]
    subprocess.run(build, check=True, cwd=f"{ROOT}/tools/etcd-ref", env=os.environ | {"CGO_ENABLED": "0"})
    return program


def etcd_version(given: str | None) -> str:
    if given:
        return first_line([given, "--version"]).split(":")[-1].strip()
    with open(f"{ROOT}/tools/etcd-ref/newest.mod") as module:
        return re.findall(r"go\.etcd\.io/etcd/server/v3 v(\S+)", module.read())[0]


def machine(kind: str) -> str:
    """The machine in a few words, without names and places."""
    model = "unknown processor"
    with open("/proc/cpuinfo") as info:
        for line in info:
            if line.startswith("model name"):
                model = " ".join(line.split(":", 1)[1].split())
                break
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / (1 << 30)
    cores = len(os.sched_getaffinity(0))
    return f"{cores} cores of {model}, {memory:.0f} GiB, Linux {platform.release().split('-')[0]}, data on {kind}"


def write_part(document: str, part: str, text: str) -> None:
    """Replaces what stands between the markers of `part`."""
    begin, end = f"<!-- {part}: begin -->", f"<!-- {part}: end -->"
    with open(document) as file:
        old = file.read()
    pattern = re.compile(re.escape(begin) + ".*?" + re.escape(end), re.DOTALL)
    if not pattern.search(old):
        if document == DOCUMENT:
            write_part(OTHER_DOCUMENT, part, text)
            return
        fail(f"{document} has no lines `{begin}` and `{end}`")
    new = pattern.sub(lambda _: f"{begin}\n{text.strip()}\n{end}", old)
    with open(document + ".new", "w") as file:
        file.write(new)
    os.replace(document + ".new", document)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--kvorum", metavar="PATH", help="the program [default: target/release/kvorum]")
    parser.add_argument("--data-dir", metavar="DIR", default=os.path.join(ROOT, "target", "bench"),
                        help="where the members keep their data, on a disk [default: target/bench]")
    parser.add_argument("--document", metavar="FILE", default=DOCUMENT,
                        help="where the results are written [default: the page in docs that has their markers]")
    parser.add_argument("--dry-run", action="store_true", help="print the results, write no document")
    parser.add_argument("--json", metavar="FILE", help="write all single results there too")


def save_json(path: str | None, results: object) -> None:
    if path:
        with open(path, "w") as file:
            json.dump(results, file, indent=1)
