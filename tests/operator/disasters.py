"""The five losses that take at most one command and no edit: docs/guide/emergencies.md.

Members start again with their usual settings, and machines reboot in the middle. No member may serve an empty store.
"""

import random
import re
import time
from collections.abc import Generator
from contextlib import contextmanager, suppress

import gateway
from checks import check
from cluster import Data, Kind, Machine
from gateway import Write
from membership import ensure_all, resize_to, restart_all
from oracle import describe
from processes import Outcome, Process, execute
from recovery import remaining_writes, wait_for_backup
from sentry import never_empty
from waiting import PATIENCE_S, NotYet, Violation, within
from world import World

# A recovery raises the revision by more than this, and a run writes less.
JUMP_MIN = 100_000
# A member rejoins in about this time, and a small cluster is recovered in it.
RECOVERY_S = 1.5


@contextmanager
def disaster(world: World, *, needs_backup: bool) -> Generator[None]:
    """Begins and ends with at least three members that all serve."""
    ensure_all(world)
    cluster = world.cluster
    if len(cluster.members) < 3:
        resize_to(world, 3)
    if needs_backup and not cluster.backup:
        cluster.backup = world.new_path("saved", "backup")
        restart_all(world)
    if cluster.backup:
        # A moment can be restored only if a full backup precedes it.
        wait_for_backup(world, cluster.backup, 0)
    check(world)

    cluster.note_change()
    with never_empty(cluster.members):
        yield
        check(world)


def some_members(world: World) -> list[Machine]:
    members = world.shuffled(world.cluster.members)
    return members[: world.random.choice([1, 2, len(members)])]


def reboot(world: World, victims: list[Machine]) -> None:
    world.stop(victims, kill=world.chance(0.8))
    world.start(victims)


def lose_disks(world: World, members: list[Machine]) -> None:
    """Each member gets a new disk, or one on which only hidden files remain."""
    world.stop(members, kill=True)
    world.empty(members)
    for member in members:
        if world.chance(0.5):
            world.discard(member.disk)
            member.disk = world.new_disk(member.name, world.cluster.kind)


def wait_until_live(world: World, members: list[Machine]) -> None:
    def all_answer() -> None:
        for member in members:
            if not member.is_alive():
                raise Violation(f"{member.label} has ended instead of waiting")
            gateway.get(member.client_port, "/livez")

    world.wait("the members answer", all_answer)


def rejoin(world: World, member: Machine) -> None:
    member.data = Data.LOST
    member.joins = False
    world.start([member])
    if world.cluster.kind is Kind.LISTED:
        wait_until_live(world, [member])
        world.insist("member", "replace", member.name)
        member.data = Data.INTACT
    for _ in range(world.random.randrange(3)):
        time.sleep(random.uniform(0.0, RECOVERY_S))
        reboot(world, some_members(world))


def recover_lost_disk(world: World) -> None:
    with disaster(world, needs_backup=False):
        member = world.random.choice(world.cluster.members)
        lose_disks(world, [member])
        rejoin(world, member)


def undamaged_members(world: World) -> list[Machine]:
    """A member gives up a damaged log only once a day."""
    return [member for member in world.cluster.members if not member.disk.was_damaged]


def recover_damaged_log(world: World) -> None:
    with disaster(world, needs_backup=False):
        member = world.random.choice(undamaged_members(world))
        world.stop([member], kill=True)
        world.note(f"damage the log of {member.label}")
        member.disk.damage_log()
        rejoin(world, member)


def backed_up_writes(world: World) -> frozenset[Write]:
    """Waits until the backup, if there is one, has all writes so far."""
    if not world.cluster.backup:
        return frozenset()
    writes = world.oracle.owed
    wait_for_backup(world, world.cluster.backup, max(write.revision for write in writes))
    return writes


def recover_lost_majority(world: World) -> None:
    """The survivor may be ahead of the backup, or behind it. The cluster owes the writes of both."""
    with disaster(world, needs_backup=world.chance(0.7)):
        survivor, *victims = world.shuffled(world.cluster.members)
        if world.chance(0.5):
            world.stop([survivor])
            check(world)
        backed_up = backed_up_writes(world)
        check(world)
        with world.writer.pause:
            lose_disks(world, victims)
        recover_without_quorum(world, backed_up | remaining_writes(world, survivor))


def recover_all_disks(world: World) -> None:
    with disaster(world, needs_backup=True):
        backed_up = backed_up_writes(world)
        lose_disks(world, world.cluster.members)
        recover_without_quorum(world, backed_up)


def recover_without_quorum(world: World, writes: frozenset[Write]) -> None:
    members = world.cluster.members
    world.start(members)
    if world.chance(0.5):
        wait_until_live(world, members)
        reboot(world, some_members(world))
    wait_until_live(world, members)
    if not within(PATIENCE_S, lambda: not has_leader(members)):
        raise Violation("a cluster without a quorum keeps its leader")
    Recovery(world).carry_out(writes)


def recover_earlier_time(world: World) -> None:
    """Clients go on writing to the old cluster until it stops. Those writes must vanish, but stay on the disks."""
    with disaster(world, needs_backup=True):
        writes = backed_up_writes(world)
        revision = max(write.revision for write in writes)
        check(world)
        Recovery(world, f"--at={revision}").carry_out(writes)

        first = world.cluster.members[0]
        view = world.wait(f"{first.label} serves", lambda: world.oracle.read(first.label, first.client_port))
        if later := {write for write in view.writes if revision < write.revision < revision + JUMP_MIN}:
            raise Violation(f"after a return to revision {revision}, {first.label} serves {describe(later)}")


def has_leader(members: list[Machine]) -> bool:
    for member in members:
        with suppress(NotYet):
            if gateway.leader(member.client_port):
                return True
    return False


class Recovery:
    """`kvorum recover` on any member's machine."""

    def __init__(self, world: World, *flags: str) -> None:
        self._world = world
        self._flags = flags
        self._machine = world.random.choice(world.cluster.members)

    def carry_out(self, writes: frozenset[Write]) -> None:
        """Afterwards the cluster owes `writes`, and all that it has acknowledged since the recovery."""
        world = self._world
        old = world.cluster
        last_old_revision = world.headers.revision + JUMP_MIN
        self._find_machine()
        if world.chance(0.7):
            self._interrupt()
            world.wait("the interrupted recovery ends, or can be repeated", self._repeat, 0.5)
        elif not (outcome := self._run("--yes")).succeeded:
            raise Violation(f"`kvorum recover` fails: {outcome.output}")

        with world.writer.pause:
            world.oracle.go_back_to(writes | {one for one in world.oracle.owed if one.revision > last_old_revision})
            world.succeed(old.kind, old.members, old.token).backup = old.backup
            for machine in old.machines:
                machine.data = Data.INTACT if machine in old.members else Data.STRANGE

    def _find_machine(self) -> None:
        """The command may send the operator to the member that has the newest data."""
        if named := re.search(r"on the machine of (\w+)", self._run("--dry-run").output):
            self._machine = next(member for member in self._world.cluster.members if member.name == named[1])

    def _interrupt(self) -> None:
        """Reboots machines at any moment, or just after the point of no return."""
        world = self._world

        def count_set_aside() -> int:
            return sum(len(list(member.disk.data.glob("set-aside-*"))) for member in world.cluster.members)

        before = count_set_aside()
        command = Process(self._command("--yes"), {}, world.root / "commands.log")
        if world.chance(0.4):
            within(PATIENCE_S, lambda: count_set_aside() > before or not command.is_alive(), 0.005)
        else:
            # The command may watch the backup for many seconds before it shows its question and changes anything.
            if random.random() < 0.8:
                within(PATIENCE_S, lambda: "Recover revision" in command.output() or not command.is_alive(), 0.02)
            # Most stages pass early, and the rest is a wait for the members to vote.
            command.ends_within(RECOVERY_S * random.random() ** 2)
        victims = some_members(world)
        if self._machine in victims or world.chance(0.4):
            world.note("kill the command")
            command.kill()
            command.wait()
        reboot(world, victims)
        if not command.ends_within(PATIENCE_S):
            raise Violation(f"`kvorum recover` does not end after a reboot: {command.output()}")

    def _repeat(self) -> None:
        members = self._world.cluster.members
        wait_until_live(self._world, members)
        # The old cluster had no quorum, so a leader belongs to its successor.
        if not self._flags and has_leader(members):
            return
        if not (outcome := self._run("--yes")).succeeded:
            self._find_machine()
            raise NotYet(outcome.output)

    def _run(self, flag: str) -> Outcome:
        return execute(self._command(flag), self._world.root / "commands.log")

    def _command(self, flag: str) -> list[str]:
        world = self._world
        world.note(" ".join(["kvorum recover", *self._flags, flag, f"on {self._machine.label}"]))
        settings = world.root / f"{self._machine.label}.toml"
        settings.write_text(world.cluster.settings_file(self._machine))
        return [str(world.programs.kvorum), "recover", f"--config={settings}", *self._flags, flag]


ALL = [recover_lost_disk, recover_damaged_log, recover_lost_majority, recover_all_disks, recover_earlier_time]
