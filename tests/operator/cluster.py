"""What the operator knows of a cluster, and the command lines that follow from it."""

from dataclasses import dataclass, field
from enum import Enum
from pathlib import Path

from disks import Disk
from gateway import Write
from processes import Process
from recoverable import as_toml

ELECTION_TIMEOUT_MS = 300
HEARTBEAT_INTERVAL_MS = 60


class Kind(Enum):
    DISCOVER = "kvorum with --discover"
    LISTED = "kvorum with --initial-cluster"
    ETCD_FLAGS = "kvorum with etcd's flags"
    ETCD = "etcd"

    @property
    def has_etcd_flags(self) -> bool:
        return self in (Kind.ETCD, Kind.ETCD_FLAGS)


class Data(Enum):
    """What a machine's disk is to its cluster."""

    INTACT = "the data of a voter"
    LOST = "nothing, or the data of a removed member"
    STRANGE = "possibly another history"


@dataclass(eq=False)
class Machine:
    name: str
    # Names the machine in the logs, because clones and other sites may have members with the same name.
    label: str
    client_port: int
    peer_port: int
    disk: Disk
    data: Data = Data.LOST
    joins: bool = False
    member_id: int = 0
    # A former peer port that is still in etcd's --initial-… flags.
    stale_port: int | None = None
    # The writes that it was last seen to have.
    holds: frozenset[Write] = frozenset()
    # Set from the operator's start to the operator's stop, even if the process has ended.
    process: Process | None = None

    @property
    def client(self) -> str:
        return f"127.0.0.1:{self.client_port}"

    @property
    def peer(self) -> str:
        return f"127.0.0.1:{self.peer_port}"

    @property
    def initial_peer_url(self) -> str:
        return f"http://127.0.0.1:{self.stale_port or self.peer_port}"

    def is_alive(self) -> bool:
        return self.process is not None and self.process.is_alive()


def names(machines: list[Machine]) -> str:
    return ",".join(machine.label for machine in machines)


def endpoints(machines: list[Machine]) -> str:
    return "--endpoints=" + ",".join(machine.client for machine in machines)


def peers(machines: list[Machine]) -> str:
    return ",".join(f"{machine.name}={machine.peer}" for machine in machines)


@dataclass(eq=False)
class Cluster:
    """One history. A restore, a swap, a forced start and a rollback each make a new object."""

    kind: Kind
    token: str
    machines: list[Machine]
    members: list[Machine]
    backup: Path | None = None
    # Flags of all members, beyond the usual ones.
    flags: list[str] = field(default_factory=list[str])
    # The members of the other site that --standby-of names.
    standby_of: list[Machine] = field(default_factory=list[Machine])
    # Counts the changes of members and of their addresses.
    changes: int = 0
    # The ID that clients have last seen.
    cluster_id: int = 0
    # The writes in etcd's files, as long as a swap can be undone.
    before_swap: frozenset[Write] | None = None

    @property
    def majority(self) -> int:
        return len(self.members) // 2 + 1

    @property
    def spares(self) -> list[Machine]:
        return [machine for machine in self.machines if machine not in self.members]

    @property
    def started(self) -> list[Machine]:
        return [member for member in self.members if member.process]

    @property
    def intact(self) -> list[Machine]:
        return [member for member in self.members if member.data is Data.INTACT]

    @property
    def voting(self) -> list[Machine]:
        return [member for member in self.intact if member.process]

    def expected_to_serve(self) -> list[Machine]:
        if len(self.voting) < self.majority:
            return []
        if self.kind is Kind.DISCOVER:
            return [one for one in self.started if one.data is not Data.STRANGE and not one.disk.is_incomplete]
        return self.voting

    def note_change(self) -> None:
        self.changes += 1
        self.before_swap = None

    def follow(self, primary: list[Machine]) -> None:
        """Sets --standby-of for the next start. Only `kvorum serve` has that flag."""
        self.standby_of = list(primary)
        if self.kind is Kind.ETCD_FLAGS:
            self.kind = Kind.LISTED

    def identity_flags(self, machine: Machine) -> list[str]:
        """The flags that a start and a restore have in common."""
        flags = [f"--name={machine.name}", f"--data-dir={machine.disk.data}"]
        listed = self.members if machine in self.members else [*self.members, machine]
        if self.kind.has_etcd_flags:
            flags.append("--initial-cluster=" + ",".join(f"{one.name}={one.initial_peer_url}" for one in listed))
            flags.append(f"--initial-advertise-peer-urls={machine.initial_peer_url}")
            flags.append(f"--initial-cluster-token={self.token}")
            if machine.disk.is_log_apart:
                flags.append(f"--wal-dir={machine.disk.log}")
            return flags
        if self.kind is Kind.LISTED and len(listed) > 1:
            flags.append(f"--initial-cluster={peers(listed)}")
        return [*flags, f"--cluster-token={self.token}"]

    def arguments(self, machine: Machine) -> list[str]:
        return [
            *(self._etcd_arguments(machine) if self.kind.has_etcd_flags else self._serve_arguments(machine)),
            *self.identity_flags(machine),
            f"--election-timeout={ELECTION_TIMEOUT_MS}",
            f"--heartbeat-interval={HEARTBEAT_INTERVAL_MS}",
            *self.flags,
        ]

    def settings_file(self, machine: Machine) -> str:
        """The settings of `kvorum serve` as TOML."""
        _serve, *flags = self.arguments(machine)
        return as_toml([*flags, f"--backup-to={self.backup}"] if self.backup else flags)

    def _serve_arguments(self, machine: Machine) -> list[str]:
        flags = ["serve", f"--listen-client={machine.client}", f"--listen-peer={machine.peer}", "--drain-timeout=1s"]
        if self.kind is Kind.DISCOVER:
            flags += [f"--discover={peers(self.machines)}", f"--cluster-size={len(self.members)}"]
        elif machine.joins and self.members != [machine]:
            flags.append("--join")
        if self.standby_of:
            flags.append("--standby-of=" + ",".join(f"http://{member.client}" for member in self.standby_of))
        if machine.disk.is_log_apart:
            flags.append(f"--log-dir={machine.disk.log}")
        if machine.disk.is_store_apart:
            flags.append(f"--store-dir={machine.disk.store}")
        return flags

    def _etcd_arguments(self, machine: Machine) -> list[str]:
        state = "--initial-cluster-state=" + ("existing" if machine.joins else "new")
        if self.kind is Kind.ETCD:
            # With the check, etcd refuses changes of members for five seconds after each start.
            ports = [f"--client-port={machine.client_port}", f"--peer-port={machine.peer_port}"]
            return [*ports, state, "--strict-reconfig-check=false", "--log-level=warn"]
        return [
            "etcd",
            f"--listen-client-urls=http://{machine.client}",
            f"--advertise-client-urls=http://{machine.client}",
            f"--listen-peer-urls=http://{machine.peer}",
            state,
        ]
