"""Three members of kvorum or etcd and a spare host, with the disks and links of a `Condition`."""

import contextlib
from functools import partial
from pathlib import Path

from conditions import Condition
from hosts import PEER_NET, Hosts
from namespaces import run
from relay import Link
from slow_disks import SlowDisks
from waiting import NotYet

SPARE = 3
PROXY_HOST = f"{PEER_NET}.254"
TIMERS = ["--heartbeat-interval=100", "--election-timeout=1000"]


class SlowCluster(Hosts):
    """Its files stay, and its members end with the namespaces."""

    def __init__(self, program: Path, directory: Path, condition: Condition) -> None:
        super().__init__(str(program), size=SPARE + 1)
        self.directory = str(directory)
        self.condition = condition
        self.membership = list(range(SPARE))
        self.prepare()
        self.disks = SlowDisks(directory, self.size)
        self._advertised = self._start_proxies() or [self.peer(n) for n in range(self.size)]

    def _start_proxies(self) -> list[str]:
        if self.condition.proxy_round_trip_ms is None:
            return []
        run(f"ip address add {PROXY_HOST}/24 dev peers")
        link = Link(PROXY_HOST, self.condition.proxy_round_trip_ms / 1000, delays_connect=True)
        return [link.relay(partial(self.peer, n)) for n in range(self.size)]

    def advertised_peer(self, n: int) -> str:
        return self._advertised[n]

    def initial_cluster(self, scheme: str = "") -> str:
        return ",".join(f"{self.member_name(n)}={scheme}{self.advertised_peer(n)}" for n in self.membership)

    def server(self, n: int) -> list[str]:
        """The binary with its own settings. They shorten the log, so that much data needs a snapshot."""
        raise NotImplementedError

    def command(self, n: int) -> list[str]:
        state = "existing" if n == SPARE else "new"
        return [*self.launcher(n), *self.server(n), *self.etcd_flags(n), *TIMERS, f"--initial-cluster-state={state}"]

    def current_leader(self) -> int:
        for n in self.processes:
            with contextlib.suppress(NotYet):
                status = self.status(n)
                if status.leader == status.member:
                    return n
        raise NotYet("there is no leader")

    def slow_down(self, leader: int) -> None:
        assert self.disks
        for n, sync_ms in zip([leader, *self.others(leader)], self.condition.sync_ms, strict=True):
            self.disks.delay(n, sync_ms)
        if self.condition.link_mbit:
            self.limit_links(self.condition.link_bytes_per_second)


class SlowKvorum(SlowCluster):
    name = "kvorum"

    def server(self, n: int) -> list[str]:
        return ["env", "KVORUM_MEMTABLE_BYTES=2MiB", "KVORUM_LOG_BYTES_MAX=8MiB", self.program, "etcd"]


class SlowEtcd(SlowCluster):
    name = "etcd"

    def server(self, n: int) -> list[str]:
        return [
            self.program,
            f"--client-host={self.host(n)}",
            f"--client-port={self.client_ports[n]}",
            f"--peer-host={self.peer_host(n)}",
            f"--peer-port={self.peer_ports[n]}",
            f"--advertise-peer={self.advertised_peer(n)}",
            "--start-timeout=1h",
            "--snapshot-count=100",
            "--snapshot-catchup-entries=100",
            "--log-level=info",
        ]
