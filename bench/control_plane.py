"""The CPU time of a control plane's store, from idle to full load: mTLS as kubeadm sets it up, and etcd's Go client."""

import contextlib
import functools
import http.client
import ssl
import statistics
import subprocess
import sys
import time
from collections.abc import Generator
from dataclasses import dataclass
from typing import Literal

from common import ROOT, Cluster, fail
from members import START_TIMEOUT
from tables import head, line, number
from usage import Meter, Usage

GO_LOAD = f"{ROOT}/target/clients/load"
IDLE_SECONDS = 2
# A cluster has finished its background work when it needs less CPU time than this, in µs per second.
SETTLED_CPU_US = 100_000

CREATE = "-mode=create -callers=64"
WRITES = {
    "a single put, to the leader": "-mode=put -duration=1.5s",
    # The round is long enough to fill a memtable, so that the median includes a flush.
    "an update, at 200 per second": "-mode=update -callers=8 -rate=200 -duration=8s",
    "an update, with 64 callers": "-mode=update -callers=64 -duration=3s",
}

# For each round, the usage of each side.
Rounds = list[list[Usage]]


@dataclass(frozen=True)
class Side:
    title: str
    kind: Literal["kvorum", "etcd", "etcd-ref"]
    program: str


class Store(Cluster):
    """A cluster that is started with etcd's flags, and requires certificates on all ports."""

    def __init__(self, side: Side, parent: str, size: int) -> None:
        super().__init__(side.program, parent, size)
        self.name = side.kind
        self.certs = f"{parent}/certs"

    def command(self, n: int) -> list[str]:
        flags = [flag.replace("http://", "https://") for flag in self.etcd_flags(n)]
        flags += [f"--quota-backend-bytes={8 << 30}", "--log-level=warn"]
        for port in ("", "peer-"):
            flags += [f"--{port}cert-file={self.certs}/node.crt", f"--{port}key-file={self.certs}/node.key"]
            flags += [f"--{port}trusted-ca-file={self.certs}/ca.crt", f"--{port}client-cert-auth=true"]
        if self.name == "etcd-ref":
            flags += [f"--client-port={self.client_ports[n]}", f"--peer-port={self.peer_ports[n]}"]
        return [self.program, "etcd", *flags] if self.name == "kvorum" else [self.program, *flags]

    def wait_until_ready(self) -> None:
        for n in range(self.size):
            self.wait_until(f"{self.name} is healthy", functools.partial(self.is_healthy, n), START_TIMEOUT, member=n)

    def is_healthy(self, n: int) -> bool:
        tls = ssl.create_default_context(cafile=f"{self.certs}/ca.crt")
        tls.load_cert_chain(f"{self.certs}/root.crt", f"{self.certs}/root.key")
        with contextlib.closing(http.client.HTTPSConnection(self.client(n), timeout=5, context=tls)) as connection:
            try:
                connection.request("GET", "/health")
                return connection.getresponse().status == 200
            except OSError:
                return False

    def is_settled(self) -> bool:
        meter = Meter(self.pids())
        time.sleep(0.1)
        return meter.per_second().cpu_us < SETTLED_CPU_US

    @contextlib.contextmanager
    def connected(self, load: str) -> Generator[subprocess.Popen[str]]:
        """Yields a client that is ready to start its load. tests/clients/go/load describes the dialogue."""
        identity = [f"-cacert={self.certs}/ca.crt", f"-cert={self.certs}/root.crt", f"-key={self.certs}/root.key"]
        command = [GO_LOAD, f"-endpoints={self.endpoints()}", *identity, *load.split()]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:
            try:
                self.next_line(client)
                yield client
            finally:
                client.kill()

    def next_line(self, client: subprocess.Popen[str]) -> str:
        assert client.stdout
        return client.stdout.readline() or fail(f"the load on {self.program} failed\n{self.log_tail(0)}")

    def usage_per_write(self, load: str) -> Usage:
        """Includes the background work that follows the last write."""
        with self.connected(load) as client:
            meter = Meter(self.pids())
            print(file=client.stdin, flush=True)
            writes = int(self.next_line(client))
            self.wait_until(f"{self.name} has finished its background work", self.is_settled, START_TIMEOUT)
            return meter.total().per(writes)


def prepare(kvorum: str, directory: str) -> None:
    subprocess.run([f"{ROOT}/tools/go", "build", "-C", f"{ROOT}/tests/clients/go", "-o", GO_LOAD, "./load"], check=True)
    for subject in (["member", "node"], ["client", "root"]):
        subprocess.run([kvorum, "cert", *subject, f"--dir={directory}/certs"], check=True, capture_output=True)


def measure_idle(stores: list[Store], count: int) -> Rounds:
    """Idle clusters do not compete for the cores, so all are measured at the same time."""
    time.sleep(IDLE_SECONDS)
    rounds: Rounds = []
    for _ in range(count):
        meters = [Meter(store.pids()) for store in stores]
        time.sleep(IDLE_SECONDS)
        rounds.append([meter.per_second() for meter in meters])

    # A member that has ended would look very economical.
    for store in stores:
        store.wait_until_ready()
    return rounds


def measure(sides: list[Side], directory: str, count: int) -> dict[str, Rounds]:
    """Runs `count` rounds of each row. The first side must be a kvorum."""
    prepare(sides[0].program, directory)
    rows: dict[str, Rounds] = {}

    def record(name: str, rounds: Rounds) -> None:
        rows[name] = rounds
        print(row(name, rounds), file=sys.stderr)

    with contextlib.ExitStack() as clusters:
        stores = [clusters.enter_context(Store(side, directory, size=1)) for side in sides]
        record("an idle second of one member", measure_idle(stores, count))

    with contextlib.ExitStack() as clusters:
        stores = [clusters.enter_context(Store(side, directory, size=3)) for side in sides]
        record("an idle second of three members", measure_idle(stores, count))
        with contextlib.ExitStack() as clients:
            for store in stores:
                store.usage_per_write(CREATE)
                clients.enter_context(store.connected(f"-mode=watch -duration={count * IDLE_SECONDS}s"))
            record("an idle second with objects and 60 watchers", measure_idle(stores, count))
        for name, load in WRITES.items():
            record(name, [[store.usage_per_write(load) for store in stores] for _ in range(count)])
    return rows


def row(name: str, rounds: Rounds) -> str:
    """The ratios compare the last side with each of the others, round by round."""
    sides: list[tuple[Usage, ...]] = list(zip(*rounds, strict=True))

    def medians(field: str) -> list[str]:
        return [number(statistics.median(getattr(usage, field) for usage in side)) for side in sides]

    def ratio(side: tuple[Usage, ...]) -> str:
        ratios = [last.cpu_us / own.cpu_us for own, last in zip(side, sides[-1], strict=True)]
        return f"**{number(statistics.median(ratios))}** ({number(min(ratios))}–{number(max(ratios))})"

    joined = (" / ".join(cells) for cells in (map(ratio, sides[:-1]), medians("wake_ups"), medians("page_faults")))
    return line(name, *medians("cpu_us"), *joined)


def table(sides: list[Side], rows: dict[str, Rounds]) -> list[str]:
    titles = head("CPU time of all members, µs", *(side.title for side in sides), "ratio", "wake-ups", "page faults")
    return [*titles, *(row(name, rounds) for name, rounds in rows.items())]
