"""Three machines with etcd or with `kvorum etcd`, the commands that runbooks use, and the writes that must be there."""

import itertools
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

import gateway
from processes import Outcome, Process, append, execute
from waiting import NotYet, Violation, eventually

from .host import Copy, Host

T = TypeVar("T")


@dataclass(frozen=True)
class Refusal:
    """A known message with which a member refuses to serve, and the steps that it asks for."""

    name: str
    message: str
    # `None` if the member keeps running.
    exit_code: int | None
    way_out: Callable[[Installation, Host], None]


@dataclass(frozen=True)
class SafetyCopy:
    """The files of all members, from a time when all were stopped."""

    copies: dict[Host, Copy]
    writes: frozenset[str]


class Installation:
    """It runs etcd if `kvorum` is `None`."""

    def __init__(
        self, kvorum: Path | None, etcd_bin: Path, directory: Path, has_wal_dir: bool, refusals: list[Refusal]
    ) -> None:
        self.kvorum = kvorum
        self.name = "kvorum" if kvorum else "etcd"
        self.journal = directory / "steps.log"
        self.hosts = [Host(name, directory / self.name, self.journal, has_wal_dir) for name in "abc"]
        self.token = "first"
        self.writes: frozenset[str] = frozenset()
        self.safety_copy: SafetyCopy | None = None
        self._etcd_bin = etcd_bin
        self._directory = directory / self.name
        self._refusals = refusals
        self._numbers = itertools.count(1)

    def others(self, host: Host) -> list[Host]:
        return [other for other in self.hosts if other is not host]

    def configure(self, cluster: list[Host]) -> None:
        """Gives these hosts the settings of a new cluster."""
        for host in cluster:
            host.initial_cluster = cluster
            host.initial_state = "new"

    def start(self, hosts: list[Host], *flags: str, as_etcd: bool = False) -> None:
        for host in hosts:
            if self.kvorum and not as_etcd:
                command = [str(self.kvorum), "etcd", f"--listen-peer-urls={host.peer_url}"]
                command += [f"--listen-client-urls={host.client_url}", f"--advertise-client-urls={host.client_url}"]
            else:
                command = [str(self._etcd_bin / "etcd-ref")]
                command += [f"--client-port={host.client_port}", f"--peer-port={host.peer_port}"]
            command += [*host.identity_flags(self.token), f"--data-dir={host.data_dir}"]
            command += [f"--initial-cluster-state={host.initial_state}", *flags]
            host.note(" ".join(["start", Path(command[0]).name, "as", host.initial_state, *flags]))
            host.process = Process(command, {}, host.home / "member.log")

    def execute(self, *command: str | Path) -> Outcome:
        return execute([str(word) for word in command], self._directory / "commands.log")

    def insist(self, *command: str | Path) -> None:
        def attempt() -> None:
            outcome = self.execute(*command)
            if not outcome.succeeded:
                raise NotYet(outcome.output)

        eventually("the command succeeds", attempt, pause_s=0.5)

    def save_snapshot(self, host: Host) -> Path:
        host.note("save a snapshot")
        file = self._directory / "snapshot.db"
        self.insist(self._etcd_bin / "etcd-ref-ctl", f"--endpoints={host.client_url}", "snapshot", "save", file)
        return file

    def restore(self, host: Host, snapshot: Path, target: Path, uses_etcds_tool: bool) -> Outcome:
        tool = [self.kvorum, "etcdutl"] if self.kvorum and not uses_etcds_tool else [self._etcd_bin / "etcd-ref-utl"]
        host.note(f"restore into {target.name} with {Path(tool[0]).name}")
        flags = [*host.identity_flags(self.token), f"--data-dir={target}"]
        return self.execute(*tool, "snapshot", "restore", snapshot, *flags)

    def remove(self, host: Host, through: Host) -> None:
        def attempt() -> None:
            for member in gateway.members(through.client_port):
                if member.peer_port == host.peer_port:
                    gateway.call(through.client_port, "cluster/member/remove", {"ID": member.member_id})

        host.note("member remove")
        self._wait(through, f"{host.name} is removed", attempt)

    def add(self, host: Host, cluster: list[Host]) -> None:
        port = cluster[0].client_port

        def attempt() -> None:
            if all(member.peer_port != host.peer_port for member in gateway.members(port)):
                gateway.call(port, "cluster/member/add", {"peerURLs": [host.peer_url]})

        host.note("member add")
        self._wait(cluster[0], f"{host.name} is added", attempt)
        # A joining etcd exits if the peer that it asks has not applied the change.
        for other in cluster[1:]:
            self._expect_writes(other)
        host.initial_cluster = [*cluster, host]
        host.initial_state = "existing"

    def check(self, hosts: list[Host]) -> None:
        """These hosts have exactly the expected writes, and are one cluster: each sees a new write of each other."""
        for host in hosts:
            self._expect_writes(host)
            self._write(host)
        for host in hosts:
            self._expect_writes(host)

    def check_whole(self) -> None:
        def has_all_voters() -> None:
            listed = gateway.members(self.hosts[0].client_port)
            found = sorted((member.peer_port, member.is_learner) for member in listed)
            if found != sorted((host.peer_port, False) for host in self.hosts):
                raise NotYet(f"the members are {listed}")

        self.check(self.hosts)
        self._wait(self.hosts[0], "each host is one voter", has_all_voters)

    def note_difference(self, name: str) -> None:
        append(self.journal, f"  way out: {self.name}/{name}")

    def _write(self, host: Host) -> None:
        key = f"key-{next(self._numbers)}"
        self._wait(host, f"{host.name} takes a write", lambda: gateway.put(host.client_port, key, b"", timeout_s=10))
        self.writes |= {key}

    def _expect_writes(self, host: Host) -> None:
        view = self._wait(host, f"{host.name} serves", lambda: gateway.read(host.client_port))
        served = frozenset(write.key for write in view.writes)
        if served != self.writes:
            lacking, extra = sorted(self.writes - served), sorted(served - self.writes)
            raise Violation(f"{host.name} lacks the keys {lacking}, and has the unexpected keys {extra}")

    def _wait(self, host: Host, expectation: str, attempt: Callable[[], T]) -> T:
        """Follows each way out only once, so one that does not help is a violation."""
        untried = list(self._refusals)

        def attempt_unless_refused() -> T:
            assert host.process
            code = host.process.poll()
            for refusal in untried:
                if code == refusal.exit_code and refusal.message in host.process.output():
                    untried.remove(refusal)
                    self.note_difference(refusal.name)
                    refusal.way_out(self, host)
                    return attempt()
            if code is not None:
                raise Violation(f"{host.name} exits with {code}: {host.process.last_line()}")
            return attempt()

        return eventually(expectation, attempt_unless_refused, pause_s=0.2)
