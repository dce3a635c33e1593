"""The clusters of one version, and the ways in which ordinary clients reach them.

The process must run under `ISOLATED`, which ends the proxies. All files stay, so that a failed test leaves them.
"""

import random
import signal
import socket
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from gateway import Json, call, encode
from members import Cluster, Kvorum, free_port
from processes import Process
from relay import Link
from waiting import NotYet, eventually

# As over a satellite.
SLOW_ROUND_TRIP_S = 1.1
# The limit is low, so that a few clients fill a proxy's connection.
STREAMS_MAX = 5
CALL_TIMEOUT_S = 10.0

# The first member gets all clients.
PROXY = """\
global
    nbthread 1
    maxconn 200
listen store
    {mode}
    timeout connect 30s
    timeout client 1h
    timeout server 1h
    balance first
    bind 127.0.0.1:{port} {protocol}
"""


@dataclass(frozen=True)
class Surroundings:
    name: str
    program: str
    directory: Path
    # A member of the primary that the test itself can reach directly.
    member: str
    primary_endpoints: list[str]
    standby_endpoints: list[str]
    watchers: int = 1
    timeout_s: int = 30
    # If so, `doctor` has findings for a good reason.
    lacks_members: bool = False
    # Findings that are right here, although an older release lacks them.
    intended_findings: tuple[str, ...] = ()


def insist(member: str, method: str, request: Json) -> Json:
    return eventually(f"{member} answers {method}", lambda: call(member, method, request, CALL_TIMEOUT_S))


class Primary(Cluster):
    """It has etcd's flags, because only those can limit the streams."""

    name = "primary"
    flags: tuple[str, ...] = ()

    def command(self, n: int) -> list[str]:
        return [self.program, "etcd", *self.etcd_flags(n), f"--max-concurrent-streams={STREAMS_MAX}", *self.flags]

    def is_leader(self, n: int) -> bool:
        status = insist(self.client(n), "maintenance/status", {})
        return status.get("leader") == status["header"]["member_id"]


class Standby(Kvorum):
    name = "standby"

    def __init__(self, primary: Primary) -> None:
        super().__init__(primary.program, primary.parent, size=1)
        self._primary = primary

    def command(self, n: int) -> list[str]:
        return [*super().command(n), "--standby-of", self._primary.endpoints()]

    def wait_until_copying(self) -> None:
        mark = {"key": encode("mark")}
        insist(self._primary.client(0), "kv/put", mark)

        def has_mark() -> None:
            self.check_members()
            if "kvs" not in call(self.client(0), "kv/range", mark, CALL_TIMEOUT_S):
                raise NotYet("it lacks the last write")

        eventually("the standby copies its primary", has_mark)


def start(cluster: Cluster) -> None:
    cluster.directory = tempfile.mkdtemp(prefix=f"{cluster.name}-", dir=cluster.parent)
    cluster.prepare()
    for n in range(cluster.size):
        cluster.start(n)
    cluster.wait_until_serving()


def start_proxy(directory: Path, members: list[str], is_http2: bool) -> str:
    """Returns its address."""
    port = free_port()
    protocol = "proto h2" if is_http2 else ""
    mode = "mode http\n    http-reuse always" if is_http2 else "mode tcp"
    servers = [f"    server n{n} {member} {protocol}\n" for n, member in enumerate(members)]
    configuration = directory / f"haproxy-{port}.cfg"
    configuration.write_text(PROXY.format(mode=mode, port=port, protocol=protocol) + "".join(servers))
    proxy = Process(["haproxy", "-f", str(configuration)], {}, directory / "haproxy.log")

    def listens() -> None:
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)):
                raise NotYet(proxy.output())

    eventually("HAProxy listens", listens)
    return f"127.0.0.1:{port}"


def ways_to(primary: Primary, order: list[int], direct: Surroundings) -> Iterator[Surroundings]:
    def through(way: str, endpoints: list[str]) -> Surroundings:
        return replace(direct, name=f"{direct.name}, {way}", primary_endpoints=endpoints)

    members = direct.primary_endpoints
    yield through("directly", members)
    yield through("behind HAProxy in TCP mode", [start_proxy(direct.directory, members, is_http2=False)])
    pooled = through("behind HAProxy in HTTP/2 mode", [start_proxy(direct.directory, members, is_http2=True)])
    yield replace(pooled, watchers=2 * STREAMS_MAX)

    link = Link("127.0.0.1", SLOW_ROUND_TRIP_S)
    yield through("over a slow link", [link.relay(partial(primary.client, n)) for n in order])

    follower = min(order, key=primary.is_leader)
    others = [primary.client(n) for n in order if n != follower]
    primary.processes[follower].freeze()
    frozen = through("with a frozen member", [primary.client(follower), *others])
    yield replace(frozen, member=others[0], lacks_members=True)
    primary.processes[follower].send_signal(signal.SIGCONT)
    primary.wait_until_serving()


def all_surroundings(program: Path, directory: Path, seed: int) -> Iterator[Surroundings]:
    """Each of them lasts until the next one is taken. The seed orders the endpoints."""
    directory.mkdir()
    primary = Primary(str(program), str(directory))
    start(primary)
    order = random.Random(seed).sample(range(primary.size), primary.size)
    members = [primary.client(n) for n in order]
    direct = Surroundings("one site", primary.program, directory, members[0], members, standby_endpoints=[])
    yield from ways_to(primary, order, direct)

    standby = Standby(primary)
    start(standby)
    standby.wait_until_copying()
    yield replace(direct, name="with the endpoints of both sites", standby_endpoints=[standby.client(0)])
    yield from ways_to(primary, order, replace(direct, name="with a standby"))
    standby.check_members()

    primary.kill_all()
    primary.flags = ("--force-new-cluster",)
    primary.start(order[0])
    insist(direct.member, "kv/put", {"key": encode("recovered")})
    # Clients still have the endpoints of the lost members. `doctor` reports those, after its whole timeout.
    recovered = replace(direct, name="with a standby, after a quorum loss", lacks_members=True)
    yield replace(recovered, timeout_s=10, intended_findings=("no-answer",))
    primary.kill_all()
    standby.kill_all()
