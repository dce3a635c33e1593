"""The state of one run, and the single acts that steps consist of."""

import random
import signal
import time
from collections.abc import Callable
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import TypeVar

from cluster import Cluster, Data, Kind, Machine, endpoints, names
from disks import Disk, bind
from gateway import Write
from headers import Headers
from oracle import Oracle
from processes import Outcome, Process, append, execute
from waiting import PATIENCE_S, NotYet, Violation, eventually
from writer import Writer

T = TypeVar("T")

# How a run begins. Repetitions are weights.
KINDS = [Kind.DISCOVER] * 3 + [Kind.LISTED] * 2 + [Kind.ETCD] * 3 + [Kind.ETCD_FLAGS]
ANOTHER_HISTORY = "another history"
RESTART_DELAY_S = 1.0
ETCD_STOP_S = 2.0
# About the time of a write, so that signals meet writes in each stage.
WRITE_S = 0.02
IN_OWN_NETWORK = ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]


@dataclass(frozen=True)
class Programs:
    kvorum: Path
    etcd: Path
    etcdutl: Path


@dataclass(frozen=True)
class Copy:
    """The disks of all members at one moment."""

    label: str
    cluster: Cluster
    changes: int
    disks: dict[Machine, Disk]
    member_ids: dict[Machine, int]
    writes: frozenset[Write]


@dataclass(frozen=True)
class Snapshot:
    path: Path
    writes: frozenset[Write]


class World:
    def __init__(self, programs: Programs, root: Path, seed: int, kinds: list[Kind]) -> None:
        self.programs = programs
        self.root = root
        # That release has other procedures.
        self.is_0_3 = self.run("--version").output.startswith("kvorum 0.3.")
        self.random = random.Random(seed)
        self._numbers = count(1)
        # The run has a network of its own, and these ports are below those of outgoing connections.
        self.ports = count(10000)
        self.copies: list[Copy] = []
        self.snapshots: list[Snapshot] = []
        self.oracle = Oracle(root / "disks")
        self.headers = Headers()
        self.all_machines: list[Machine] = []
        kind = self.random.choice(kinds)
        machines = self.new_machines(kind)
        self.cluster = self.new_cluster(kind, machines, machines[: self.random.choice([1, 3])])
        # Machines outside the cluster that clients also try.
        self.standby: list[Machine] = []
        # A standby of kvorum. All of its members run between two steps.
        self.other_site: Cluster | None = None
        self.writer = Writer(self.oracle, self._client_ports)

    def _client_ports(self) -> list[int]:
        return [one.client_port for one in self.cluster.started + self.standby if one.data is not Data.STRANGE]

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def shuffled(self, machines: list[Machine]) -> list[Machine]:
        return self.random.sample(machines, len(machines))

    def note(self, text: str) -> None:
        append(self.root / "steps.log", f"    {text}")

    def new_path(self, folder: str, stem: str) -> Path:
        (self.root / folder).mkdir(exist_ok=True)
        return self.root / folder / f"{stem}-{next(self._numbers)}"

    def new_disk(self, name: str, kind: Kind) -> Disk:
        disk = Disk(self.new_path("disks", name), self.chance(0.2), self.chance(0.2) and not kind.has_etcd_flags)
        disk.home.mkdir()
        if self.chance(0.2):
            bind(disk.data, disk.data)
        return disk

    def new_machine(self, name: str, disk: Disk) -> Machine:
        namesakes = sum(machine.name == name for machine in self.all_machines)
        label = f"{name}{namesakes + 1}" if namesakes else name
        machine = Machine(name, label, next(self.ports), next(self.ports), disk)
        self.all_machines.append(machine)
        return machine

    def new_machines(self, kind: Kind, letters: str = "abcde") -> list[Machine]:
        return [self.new_machine(name, self.new_disk(name, kind)) for name in letters]

    def new_cluster(self, kind: Kind, machines: list[Machine], members: list[Machine], token: str = "") -> Cluster:
        backup = self.new_path("saved", "backup") if kind is not Kind.ETCD and self.chance(0.5) else None
        return Cluster(kind, token or f"token-{next(self._numbers)}", list(machines), list(members), backup)

    def succeed(self, kind: Kind, members: list[Machine], token: str = "") -> Cluster:
        """Begins another history on the same machines."""
        self.cluster = self.new_cluster(kind, self.cluster.machines, members, token)
        return self.cluster

    def start(
        self, machines: list[Machine], *flags: str, cluster: Cluster | None = None, is_isolated: bool = False
    ) -> None:
        """Starts those machines that are not started, with the settings of `cluster` or of the current one."""
        cluster = cluster or self.cluster
        program = self.programs.etcd if cluster.kind is Kind.ETCD else self.programs.kvorum
        variables = {"KVORUM_BACKUP_TO": str(cluster.backup)} if cluster.backup else {}
        wrapper = IN_OWN_NETWORK if is_isolated else []
        machines = [machine for machine in machines if not machine.process]
        if machines:
            self.note(" ".join([f"start {names(machines)} as {cluster.kind.value}", *flags]))
        for machine in machines:
            command = [*wrapper, str(program), *cluster.arguments(machine), *flags]
            machine.process = Process(command, variables, self.root / f"{machine.label}.log")

    def stop(self, machines: list[Machine], *, kill: bool | None = None) -> None:
        """Ends the processes, by default with either signal."""
        kill = self.chance(0.6) if kill is None else kill
        processes = {machine: machine.process for machine in machines if machine.process}
        if processes:
            self.note(f"{'kill' if kill else 'stop'} {names(list(processes))}")
            self.writer.write_now()
            time.sleep(random.uniform(0.0, WRITE_S))
        for process in processes.values():
            process.send_signal(signal.SIGKILL if kill else signal.SIGTERM)
        for machine, process in processes.items():
            if self.cluster.kind is Kind.ETCD and not process.ends_within(ETCD_STOP_S):
                process.send_signal(signal.SIGKILL)
            if not process.ends_within(PATIENCE_S):
                raise Violation(f"{machine.label} does not end after a signal")
            machine.process = None
        # The last answer of a cluster must be in the account before a step takes stock.
        if not self.cluster.started:
            with self.writer.pause:
                pass

    def stop_all(self) -> None:
        self.stop(self.cluster.machines)

    def empty(self, machines: list[Machine]) -> None:
        for machine in machines:
            if any(machine.disk.home.glob("*/[!.]*")):
                self.note(f"rm -rf {machine.disk.home.name}/*/*")
                self.oracle.release(machine.disk.home)
                machine.disk.empty()
            machine.data = Data.LOST
            machine.holds = frozenset()

    def discard(self, disk: Disk) -> None:
        if any(disk.home.glob("*/*")):
            self.note(f"delete {disk.home.name}")
            self.oracle.release(disk.home)
        disk.delete()

    def run(self, *arguments: str | Path, program: Path | str | None = None) -> Outcome:
        return execute([str(program or self.programs.kvorum), *map(str, arguments)], self.root / "commands.log")

    def must(self, *arguments: str | Path, program: Path | None = None) -> str:
        """Runs a command that needs no cluster, and so has no reason to fail."""
        text = " ".join([program.name if program else "kvorum", *map(str, arguments)]).replace(f"{self.root}/", "")
        self.note(text)
        outcome = self.run(*arguments, program=program)
        if not outcome.succeeded:
            raise Violation(f"`{text}` fails: {outcome.output}")
        return outcome.output

    def insist(self, *arguments: str, at: list[Machine] | None = None) -> str:
        """Repeats a command to the cluster until it succeeds, because an election may come between."""
        text = " ".join(["kvorum", *arguments])
        self.note(text)

        def attempt() -> str:
            outcome = self.run(*arguments, endpoints(at or self.cluster.voting))
            if not outcome.succeeded:
                raise NotYet(outcome.output)
            return outcome.output

        return self.wait(f"`{text}` succeeds", attempt, 0.5)

    def wait(self, expectation: str, attempt: Callable[[], T], pause_s: float = 0.1) -> T:
        """Waits, and meanwhile restarts members that end, as systemd would."""

        def supervised() -> T:
            self._supervise()
            return attempt()

        return eventually(expectation, supervised, pause_s)

    def _supervise(self) -> None:
        for member in self.cluster.expected_to_serve():
            process = member.process
            if not process or process.is_alive() or time.monotonic() < process.started_at + RESTART_DELAY_S:
                continue
            if member.data is Data.INTACT and ANOTHER_HISTORY in process.last_line():
                raise Violation(f"{member.label} yields although its history must go on: {process.last_line()}")
            member.process = process.again()
