"""The procedures that change a data directory. Each one runs on the machine `victim`, whose process is killed."""

import json
import re
import shutil
from pathlib import Path

from machine import TOKEN, Data, Layout, Machine, initial_cluster
from processes import Outcome, Process, execute
from waiting import NotYet, Violation, eventually

NOTHING: Data = {}
SAVED: Data = {"first": b"1", "second": b"2"}
# What a cluster has when it was written to after its snapshot.
LATEST: Data = SAVED | {"third": b"3"}

ALL_MOUNTS = ("data", "log", "store")
SERVE_LAYOUTS = (Layout("serve"), Layout("serve", ALL_MOUNTS))
ETCD_LAYOUTS = (Layout("etcd"), Layout("etcd", ALL_MOUNTS))


class Procedure:
    layouts: tuple[Layout, ...] = SERVE_LAYOUTS + ETCD_LAYOUTS
    # Whether `attempt` runs a command to its end. Otherwise it leaves a running member.
    is_command = False
    # What the member serves in the end.
    served: Data = SAVED
    # What it must have kept from before the procedure.
    kept: Data | None = None

    def __init__(self, layout: Layout, program: Path, etcd: Path, scratch: Path) -> None:
        self.victim = Machine("victim", layout, program, scratch)
        self.peer = Machine("peer", Layout(layout.creator), program, scratch)
        self.rescuer = Machine("rescuer", Layout("serve"), program, scratch)
        self.machines = [self.victim, self.peer, self.rescuer]
        self.alone = [self.victim]
        self.pair = [self.victim, self.peer]
        self.etcd = etcd
        self.snapshot = scratch / "snapshot"
        # The error of the last command. After a kill, a command may refuse to repeat what it has done already.
        self.refusal: str | None = None

    def prepare(self) -> None:
        """Creates the disks from which each trial begins."""

    def begin(self) -> None:
        """Starts the other processes of a trial."""

    def attempt(self) -> None:
        """Does the procedure. After a kill, it is called again, and nobody has touched the files."""
        raise NotImplementedError

    def start_after_command(self) -> None:
        self.victim.start(self.alone)

    def expect_served(self) -> None:
        if self.is_command:
            self.start_after_command()
        self.victim.expect(self.served)

    def check(self) -> None:
        """Runs when the member serves."""
        # Remains of the procedure must not undo later writes at the next start.
        later = {"later": b"4"}
        self.victim.write(later)
        self.victim.restart()
        self.victim.expect(self.served | later)

        restored = [self.restore(place) for place in sorted(self.kept_places())]
        if self.kept and self.kept not in restored:
            raise Violation(f"no kept directory has the earlier data: they have {restored}")

    def kept_places(self) -> set[Path]:
        """All that looks like kept data to an operator, or was reported as such."""
        data_dir = self.victim.data_dir
        names = re.findall(
            rf"{re.escape(str(data_dir))}/((?:set-aside|before-force)-[\w-]+)", self.victim.log.read_text()
        )
        journal = data_dir / "recovery/journal"
        if journal.exists():
            kept = json.loads(journal.read_text().partition("\n")[2])["kept"]
            if kept and not (data_dir / kept["aside"] / "identity").exists():
                raise Violation(f"the journal names {kept['aside']}, which has no data")
        return {*data_dir.glob("set-aside-*"), *data_dir.glob("before-force-*"), *(data_dir / name for name in names)}

    def restore(self, place: Path) -> Data:
        rescuer = self.rescuer
        rescuer.reset_disks()
        if error := rescuer.run("restore", str(place), *restore_flags(rescuer)):
            raise Violation(f"{place.name} looks like kept data, but {error}")
        rescuer.start([rescuer])
        return rescuer.read()

    def bootstrap(self, cluster: list[Machine]) -> None:
        for machine in cluster:
            machine.start(cluster)
        cluster[0].write(SAVED)
        for machine in cluster:
            machine.expect(SAVED)

    def try_command(self, machine: Machine, *arguments: str) -> Outcome:
        endpoint = f"--endpoints=127.0.0.1:{machine.client_port}"
        return execute([str(machine.program), *arguments, endpoint], machine.log.with_name("commands.log"))

    def administer(self, machine: Machine, *arguments: str) -> None:
        def attempt() -> None:
            outcome = self.try_command(machine, *arguments)
            if not outcome.succeeded:
                raise NotYet(outcome.output)

        machine.wait(f"`{' '.join(arguments)}` succeeds", attempt)

    def save_snapshot_of(self, cluster: list[Machine]) -> None:
        self.bootstrap(cluster)
        self.administer(cluster[0], "snapshot", "save", str(self.snapshot))


def restore_flags(machine: Machine) -> list[str]:
    own = [f"--data-dir={machine.data_dir}", f"--name={machine.name}", f"--cluster-token={TOKEN}"]
    return [*own, initial_cluster([machine])]


class FirstStart(Procedure):
    served = NOTHING

    def attempt(self) -> None:
        self.victim.start(self.alone)
        self.victim.expect(self.served)


class Discard(Procedure):
    """The member was started with a wrong list of members before, and has never seen an election."""

    served = NOTHING

    def prepare(self) -> None:
        def has_store() -> None:
            parents = (".", "data", "data/member/kvorum")
            if not any((self.victim.disks / parent / "store/CURRENT").exists() for parent in parents):
                # The permission lets the member begin without its peer. The command fails for lack of a quorum.
                self.try_command(self.victim, "cluster", "found", "--wait=1s")
                raise NotYet("it has none")

        self.victim.start(self.pair)
        self.victim.wait("the member creates its store", has_store)
        self.victim.stop()

    def attempt(self) -> None:
        self.victim.serve(initial_cluster(self.alone))
        self.victim.expect(self.served)


class Join(Procedure):
    def prepare(self) -> None:
        self.bootstrap([self.peer])
        self.add_victim()

    def add_victim(self) -> None:
        self.administer(self.peer, "etcdctl", "member", "add", "victim", f"--peer-urls=http://{self.victim.peer}")

    def begin(self) -> None:
        self.peer.start([self.peer])
        self.peer.expect(SAVED)

    def attempt(self) -> None:
        self.victim.start(self.pair, joins=True)
        self.victim.expect(SAVED)
        self.victim.expect_voters(2)


class Rejoin(Join):
    """The member was removed and added again, and still has its files."""

    def prepare(self) -> None:
        super().prepare()
        self.attempt()
        self.peer.call("cluster/member/remove", {"ID": self.victim.view().member_id})
        self.peer.expect_voters(1)
        self.victim.kill()
        self.add_victim()


class Restore(Procedure):
    # Only etcdutl has a flag for the log's directory, and no command has one for the store's.
    layouts = (
        *(Layout("serve", mounts) for mounts in [(), ("data",)]),
        *(Layout("etcd", mounts) for mounts in [(), ("data",), ("log",), ("data", "log"), ("data", "data/member")]),
    )
    is_command = True

    def prepare(self) -> None:
        self.save_snapshot_of([self.peer])

    def attempt(self) -> None:
        if self.victim.layout.creator == "etcd":
            command = ["etcdutl", "snapshot", "restore", *self.victim.etcdutl_flags(self.alone)]
        else:
            command = ["restore", *restore_flags(self.victim)]
        self.refusal = self.victim.run(*command, str(self.snapshot))


class InitialData(Procedure):
    layouts = (Layout("serve"), Layout("serve", ("data", "log")))

    def prepare(self) -> None:
        self.save_snapshot_of([self.peer])

    def attempt(self) -> None:
        self.victim.serve(f"--discover=victim={self.victim.peer}", f"--initial-snapshot={self.snapshot}")
        self.administer(self.victim, "cluster", "found", "--wait=2s")
        self.victim.expect(SAVED)


class Recover(Procedure):
    kept = LATEST
    identity: Path

    def prepare_cluster(self, cluster: list[Machine]) -> None:
        self.save_snapshot_of(cluster)
        self.victim.await_addresses()
        self.victim.write(LATEST)
        below_member = self.victim.data_dir / "member/kvorum/identity"
        self.identity = below_member if below_member.exists() else self.victim.data_dir / "identity"

    def check(self) -> None:
        super().check()
        if not self.identity.exists():
            raise Violation(f"the recovery has moved the root away from {self.identity.parent}")


class RecoverStopped(Recover):
    """The member is stopped, so the command moves the files."""

    is_command = True

    def prepare(self) -> None:
        self.prepare_cluster(self.alone)
        self.victim.configure(initial_cluster(self.alone))

    def attempt(self) -> None:
        self.refusal = self.victim.run("recover", f"--config={self.victim.settings}", f"--from={self.snapshot}", "-y")

    def start_after_command(self) -> None:
        self.victim.serve(initial_cluster(self.alone))


class RecoverHost(Recover):
    """The command runs beside the member, which moves the files."""

    command: Process | None = None

    def host(self) -> Machine:
        return self.victim

    def prepare(self) -> None:
        self.prepare_cluster(self.pair)

    def begin(self) -> None:
        if self.command:
            with self.command:
                self.command.kill()
        self.command = None
        self.peer.serve(initial_cluster(self.pair))

    def attempt(self) -> None:
        # A command from before the kill may still succeed. If the recovery was withdrawn, the operator repeats it.
        eventually("the member gets its ports", self.start_and_await_command)
        if self.victim.read() == LATEST:
            host = self.host()
            command = [str(host.program), "recover", f"--config={host.settings}", f"--from={self.snapshot}", "-y"]
            self.command = Process(command, self.peer.variables, host.log.with_name("commands.log"))
            self.victim.wait("the command ends", self.collect_command)
        self.victim.expect(SAVED)
        self.peer.expect_with(self.victim, SAVED)

    def start_and_await_command(self) -> None:
        """A command that finds the member stopped stands in for it on its ports, so a supervisor has to retry."""
        self.victim.serve(initial_cluster(self.pair))
        try:
            self.victim.wait("the command ends", self.collect_command)
        except Violation as violation:
            if "in use" in str(violation):
                raise NotYet(str(violation)) from None
            raise

    def collect_command(self) -> None:
        if self.command and self.command.is_alive():
            raise NotYet(self.command.last_line())
        self.refusal = self.command.last_line() if self.command and self.command.returncode else None


class RecoverOther(RecoverHost):
    """The command runs on another member's machine."""

    def host(self) -> Machine:
        return self.peer


class Force(Procedure):
    kept = SAVED

    def prepare(self) -> None:
        self.bootstrap(self.pair)

    def attempt(self) -> None:
        self.victim.start_with_etcd_flags(self.pair, "--force-new-cluster")
        self.victim.expect(SAVED)
        self.victim.expect_voters(1)


class Unswap(Procedure):
    layouts = ETCD_LAYOUTS
    is_command = True
    kept = LATEST

    def prepare(self) -> None:
        run_etcd(self.etcd, self.alone)
        self.victim.start(self.alone)
        self.victim.write(LATEST)

    def attempt(self) -> None:
        unswap(self.victim)

    def start_after_command(self) -> None:
        self.victim.start_etcd(self.etcd, self.alone)


class Adoption(Procedure):
    """An in-place migration, in which the member converts etcd's files."""

    layouts = ETCD_LAYOUTS

    def prepare(self) -> None:
        run_etcd(self.etcd, self.alone)

    def attempt(self) -> None:
        self.victim.start(self.alone)
        self.victim.expect(SAVED)

    def check(self) -> None:
        super().check()
        unswap(self.victim)
        self.victim.start_etcd(self.etcd, self.alone)
        self.victim.expect(SAVED)


class AdoptionOther(Procedure):
    """An in-place migration, in which another member has the newest log and converts its files."""

    layouts = ETCD_LAYOUTS
    served = LATEST

    def prepare(self) -> None:
        trio = self.machines
        run_etcd(self.etcd, trio)
        for machine in (self.peer, self.rescuer):
            machine.start_etcd(self.etcd, trio)
        self.peer.write(LATEST)

    def begin(self) -> None:
        self.peer.start(self.machines)

    def attempt(self) -> None:
        self.victim.start(self.machines)
        self.victim.expect(LATEST)


def run_etcd(etcd: Path, cluster: list[Machine]) -> None:
    """etcd cannot create its log in a mount point, so the log moves there afterwards."""
    for machine in cluster:
        machine.start_etcd(etcd, cluster, "--wal-dir=")
    cluster[0].write(SAVED)
    for machine in cluster:
        machine.expect(SAVED)
    for machine in cluster:
        machine.stop()
        if "log" in machine.layout.mounts:
            log = machine.data_dir / "member/wal"
            shutil.copytree(log, machine.disks / "log", dirs_exist_ok=True)
            shutil.rmtree(log)


def unswap(machine: Machine) -> None:
    places = machine.mount_flags(log="wal-dir", store="store-dir")
    if error := machine.run("unswap", "--yes", f"--data-dir={machine.data_dir}", *places):
        raise Violation(error)


PROCEDURES: dict[str, type[Procedure]] = {
    "force": Force,
    "first-start": FirstStart,
    "discard": Discard,
    "join": Join,
    "rejoin": Rejoin,
    "restore": Restore,
    "initial-data": InitialData,
    "recover-stopped": RecoverStopped,
    "recover-host": RecoverHost,
    "recover-other": RecoverOther,
    "adoption": Adoption,
    "adoption-other": AdoptionOther,
    "unswap": Unswap,
}
