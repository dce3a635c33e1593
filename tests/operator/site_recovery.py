"""Steps that recover one of two sites: "Recover a primary or a standby" in docs/reference/recovery.md."""

from functools import partial

import recovery
from checks import check
from cluster import Data, Kind, Machine
from disks import absent
from gateway import Write
from headers import read_header
from membership import ensure_all
from oracle import describe
from regions import (
    begin_standby,
    check_refusal,
    check_standby,
    delete_standby,
    other_site,
    site_status,
    swap_roles,
    wait_for_role,
)
from waiting import NotYet, Violation
from world import World


def replicated_writes(world: World) -> frozenset[Write]:
    """Makes a write, and waits until the standby has it."""
    check(world)
    writes = world.oracle.owed
    check_standby(world)
    return writes


def write_beyond(world: World, revision: int) -> None:
    def is_beyond() -> None:
        write = world.oracle.write(world.cluster.voting[0].client_port)
        if write.revision <= revision:
            raise NotYet(f"it is at {write.revision}")

    world.wait(f"the primary passes revision {revision}", is_beyond, 0.01)


def needs_operator(member: Machine) -> None:
    status = site_status(member)
    if not status.get("is_stopped") and "kvorum standby rejoin" not in status.get("trouble", ""):
        raise NotYet(str(status))


def rejoin_recovered_primary(world: World, replicated: frozenset[Write]) -> None:
    """The standby must stop and keep its writes, until the operator has saved them and lets it rejoin."""
    standby = other_site(world)
    first = standby.members[0]
    if not set(standby.standby_of) & set(world.cluster.members):
        world.stop(standby.members)
        standby.follow(world.cluster.members)
        world.start(standby.members, cluster=standby)
    world.wait("the standby asks for an operator", partial(needs_operator, first))
    check_refusal(world, standby)

    # A standby cannot rejoin at a lower revision. It must not resume by itself at a higher one either.
    header = world.wait(f"{first.label} answers", partial(read_header, first, is_serializable=True))
    write_beyond(world, header.revision)

    # The snapshot is among the disks, because it becomes the last copy of the writes that the primary has lost.
    saved = world.new_path("disks", "standby-snapshot")
    saved.mkdir()
    world.insist("snapshot", "save", str(saved / "snapshot"), "--format=etcd", "--allow-stale", at=[first])
    if missing := absent(replicated, saved):
        raise Violation(f"after the recovery of its primary, the standby lacks {describe(missing)}")

    world.insist("standby", "rejoin", "--yes", at=standby.members)
    wait_for_role(world, standby, "standby")


def restore_primary(world: World) -> None:
    ensure_all(world)
    procedures = [recovery.restore_snapshot]
    if recovery.readable_members(world.cluster):
        procedures.append(recovery.restore_directory)
    if world.cluster.backup:
        procedures.append(recovery.restore_backup)

    replicated = replicated_writes(world)
    world.random.choice(procedures)(world)
    rejoin_recovered_primary(world, replicated)


def force_primary(world: World) -> None:
    """The survivor stays the primary. It was down during the last writes, which the standby has."""
    ensure_all(world)
    survivor = world.random.choice(world.cluster.members)
    world.stop([survivor])
    replicated = replicated_writes(world)

    recovery.force_survivor(world, survivor)
    wait_for_role(world, world.cluster, "writer")
    rejoin_recovered_primary(world, replicated)


def force_standby(world: World) -> None:
    """The survivor stays a standby, and goes on replicating."""
    ensure_all(world)
    standby = other_site(world)
    survivor = world.random.choice(standby.members)
    world.stop(standby.members)
    for machine in standby.machines:
        if machine is not survivor:
            machine.data = Data.STRANGE

    survivor.disk.suit_etcd_flags()
    forced = world.new_cluster(Kind.ETCD_FLAGS, standby.machines, [survivor], standby.token)
    world.other_site, world.standby = forced, forced.members
    world.start([survivor], "--force-new-cluster", cluster=forced)
    check_standby(world)
    check_refusal(world, forced)

    # The flag counts again only after a start without it.
    world.stop([survivor])
    world.start([survivor], cluster=forced)
    check_standby(world)


def replace_standby(world: World) -> None:
    """The standby is lost. The operator starts another one on empty directories, and the primary forgets the first."""
    ensure_all(world)
    lost = world.wait("the standby answers", partial(site_status, other_site(world).members[0]))["id"]
    delete_standby(world)
    begin_standby(world)
    world.insist("standby", "forget", f"{lost:08x}", "--yes")


def restore_from_standby(world: World) -> None:
    """The primary is lost, and so is the standby's quorum. A restore of a standby's directory makes a new primary."""
    ensure_all(world)
    replicated = replicated_writes(world)
    for member in other_site(world).members:
        member.holds = replicated

    with world.writer.pause:
        swap_roles(world)
        delete_standby(world)
    recovery.restore_directory(world)
