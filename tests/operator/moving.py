"""Steps between etcd and kvorum: docs/migration/from-etcd.md."""

import shutil
import time
from contextlib import suppress
from dataclasses import replace
from functools import partial

import gateway
from checks import check, let_start
from cluster import Cluster, Data, Kind, Machine, endpoints
from disks import bind
from membership import ensure_all, ensure_majority, found, serves_restarted
from processes import Outcome
from recovery import begin_anew, finish, remaining_writes, save_snapshot
from waiting import NotYet, Violation, eventually
from world import World

# What the docs of 0.3.0 have in the place of `kvorum unswap`, for the data directory and for --wal-dir.
UNSWAP_RECIPE = """
fence=ffffffffffffffff-ffffffffffffffff.wal
for data in "$@"; do
  if [ -d "$data/etcd-backup" ]; then
    mv "$data" "$data-kvorum" && mv "$data-kvorum/etcd-backup" "$data" || exit
  else
    rm -rf "$data/store" "$data/member/wal/$fence" "$data/$fence"
  fi
done
"""


def change_program(world: World, members: list[Machine]) -> None:
    before = world.cluster
    world.stop_all()
    world.succeed(Kind.ETCD_FLAGS, before.members, before.token).before_swap = world.oracle.owed
    world.start(members)


def swap(world: World) -> None:
    """Members that are down stay down, and meet kvorum in a later step."""
    ensure_majority(world)
    before = world.cluster
    members = world.shuffled(before.voting)
    change_program(world, members)
    if world.chance(0.4):
        # This chooses the moment of a crash, and waits for nothing.
        time.sleep(world.random.uniform(0.0, 1.0))
        world.stop(members[: world.random.randint(1, len(members))], kill=True)
        world.start(members)
    check(world)
    if world.cluster.cluster_id != before.cluster_id:
        raise Violation(f"the swap changed the cluster ID from {before.cluster_id:x} to {world.cluster.cluster_id:x}")


def swap_with_pending_removal(world: World) -> None:
    """etcd's former leader has a removal in its log that was never committed, and the swap needs both members."""
    ensure_all(world)
    members = world.cluster.members

    def find_leader() -> Machine:
        leader_id = gateway.leader(members[0].client_port)
        for member in members:
            if member.member_id == leader_id:
                return member
        raise NotYet("it has none")

    leader = world.wait("etcd has a leader", find_leader)
    others = [member for member in members if member is not leader]
    with world.writer.pause:
        world.stop(others, kill=True)
        world.note(f"ask {leader.name} to remove {others[0].name}")
        with suppress(NotYet):
            gateway.call(leader.client_port, "cluster/member/remove", {"ID": str(others[0].member_id)}, 0.5)
    world.stop([leader], kill=True)
    world.start(others)
    check(world)
    change_program(world, [leader, others[0]])
    check(world)
    # The seed does not choose the leader, so later steps must not depend on it.
    world.start(members)


def swap_with_sick_member(world: World) -> None:
    """One database of etcd has a wrong value. If only one other member runs, the operator has to choose it."""
    ensure_all(world)
    members = world.shuffled(world.cluster.members)
    value = min(world.oracle.owed, key=lambda write: write.revision).value
    databases = [member.disk.data / "member/snap/db" for member in members]

    def is_stored() -> None:
        if not all(value in database.read_bytes() for database in databases):
            raise NotYet("one lacks it")

    world.wait("each database of etcd has the first write", is_stored)
    world.stop(members, kill=False)
    world.note(f"alter a value in the database of {members[0].name}")
    databases[0].write_bytes(databases[0].read_bytes().replace(value, value[::-1]))
    chooses = world.chance(0.4) and not world.is_0_3
    if chooses:
        world.oracle.go_back_to(remaining_writes(world, members[1]))
    change_program(world, members[:2] if chooses else members)
    world.cluster.before_swap = None

    def choose() -> None:
        outcome = world.run("choose", f"--data-dir={members[1].disk.data}")
        if not outcome.succeeded:
            raise NotYet(outcome.output)

    if chooses:
        world.note(f"choose {members[1].name}")
        members[2].data = Data.STRANGE
        world.wait("`kvorum choose` succeeds", choose, 0.5)


def swap_with_mounted_log(world: World) -> None:
    """etcd's log has a disk of its own. kvorum may refuse that, but only while etcd can still start."""
    ensure_all(world)
    before = world.cluster
    world.stop_all()
    world.note("make each log of etcd a mount point")
    for member in before.members:
        log = member.disk.log if member.disk.is_log_apart else member.disk.data / "member/wal"
        bind(log, log)
    change_program(world, before.members)

    def is_accepted(member: Machine) -> bool:
        if not all(one.is_alive() for one in before.members):
            return False
        world.oracle.read(member.name, member.client_port)
        return True

    with world.writer.pause:
        accepted = [eventually("kvorum serves or ends", partial(is_accepted, member)) for member in before.members]
        waiting = [member for member in before.members if member.is_alive()]
        world.stop_all()
    if not all(accepted):
        for member in waiting:
            unswap_member(world, member)
        world.oracle.go_back_to(world.cluster.before_swap or frozenset())
        world.cluster = before
    for member in before.members:
        member.disk.unmount()
    world.start(before.members)


def unswap_member(world: World, member: Machine) -> Outcome:
    disk = member.disk
    world.note(f"undo the swap on {member.name}")
    if world.is_0_3:
        return world.run("-c", UNSWAP_RECIPE, "sh", disk.data, *([disk.log] if disk.is_log_apart else []), program="sh")
    wal_dir = [f"--wal-dir={disk.log}"] if disk.is_log_apart else []
    return world.run("unswap", f"--data-dir={disk.data}", *wal_dir, "--yes")


def unswap(world: World) -> None:
    """etcd lacks the writes since the swap, as the docs say. kvorum's files with them must stay."""
    before = world.cluster
    assert before.before_swap is not None
    world.stop_all()
    for member in before.members:
        was_swapped = (member.disk.data / "etcd-backup").exists()
        outcome = unswap_member(world, member)
        if was_swapped and not outcome.succeeded:
            raise Violation(f"the swap cannot be undone on {member.name}: {outcome.output}")
        if world.chance(0.3):
            unswap_member(world, member)
        member.holds &= before.before_swap
    world.oracle.go_back_to(before.before_swap)
    # etcd gets its files back unchanged, so the manual has the operator restart the clients.
    world.headers.forget_term(before)
    world.headers.forget_revision()
    world.succeed(Kind.ETCD, before.members, before.token)
    world.start(before.members)


def unswap_without_etcd_files(world: World) -> None:
    """The operator has deleted etcd's files, or there never were any. The attempt must leave kvorum's data alone."""
    ensure_all(world)
    cluster = world.cluster
    cluster.before_swap = None
    world.stop_all()
    for member in cluster.members:
        for backup in member.disk.home.glob("*/etcd-backup"):
            if backup.parent in (member.disk.data, member.disk.log):
                world.note(f"delete {backup.relative_to(world.root)}")
                world.oracle.release(backup)
                shutil.rmtree(backup)
        unswap_member(world, member)
    world.start(cluster.members)


def start_etcd_by_mistake(world: World) -> None:
    """An upgrade puts etcd's program back. It must refuse each directory."""
    ensure_all(world)
    cluster = world.cluster
    world.stop_all()
    world.start(cluster.members, cluster=replace(cluster, kind=Kind.ETCD))

    def has_refused() -> None:
        for member in cluster.members:
            if member.is_alive():
                world.oracle.read(f"etcd on the directory of {member.name}", member.client_port, 0.5)
                raise Violation(f"etcd serves on the directory of {member.name}")

    eventually("etcd refuses the directories of kvorum", has_refused)
    world.stop_all()
    world.start(cluster.members)


def go_back_to_etcd(world: World) -> None:
    """The writers stop first, so no write is dropped. An installer may also start kvorum on what etcdutl restores."""
    with world.writer.pause:
        save_snapshot(world, "etcd")
        aside = begin_anew(world, world.oracle.owed, kind=Kind.ETCD)
    # etcdutl begins in term 1, and a snapshot cannot give it another.
    world.headers.forget_all_terms()
    cluster = world.cluster
    for member in cluster.members:
        flags = cluster.identity_flags(member)
        world.must("snapshot", "restore", world.snapshots[-1].path, *flags, program=world.programs.etcdutl)
    if world.chance(0.25):
        cluster.kind = Kind.ETCD_FLAGS
    found(world)
    finish(world, aside)


def wait_for_standby(world: World, members: list[Machine]) -> None:
    for member in members:
        world.wait(f"{member.name} follows etcd", partial(serves_restarted, world, member))


def start_standby(world: World) -> Cluster:
    source = world.cluster
    machines = world.new_machines(Kind.LISTED, "vwxyz" if source.machines[0].name in "abcde" else "abcde")
    # The first member of a standby refuses --store-dir.
    machines[0].disk.is_store_apart = False
    standby = world.new_cluster(Kind.LISTED, machines, [])
    standby.flags = ["--follow=" + ",".join(f"http://{member.client}" for member in source.members)]
    world.standby = standby.members
    for machine in machines[: world.random.choice([1, 3, 3])]:
        if standby.members:
            world.insist("member", "add", machine.name, f"--peer={machine.peer}", at=standby.members)
            machine.joins = True
        machine.data = Data.INTACT
        standby.members.append(machine)
        world.start([machine], cluster=standby)
        wait_for_standby(world, standby.members)
    return standby


def disturb_standby(world: World, standby: Cluster) -> None:
    if world.chance(0.3):
        world.stop_all()
        world.start(world.cluster.intact)
        check(world)
    first = standby.members[0]
    process = first.process
    if process and world.chance(0.7):
        world.stop([first])
        if len(standby.members) > 1 and world.chance(0.6):
            world.empty([first])
        world.note(f"start {first.name} with the flags of its first start")
        first.process = process.again()
        let_start([first])
    wait_for_standby(world, standby.intact)


def find_promoted(world: World) -> list[Machine]:
    """An emptied first member may be a standby of its own, and be the promoted one. Returns the other side."""
    cluster = world.cluster

    def takes_writes() -> Machine:
        for member in cluster.started:
            with suppress(NotYet):
                world.oracle.write(member.client_port)
                return member
        raise NotYet("none does")

    promoted = world.wait("a promoted member takes a write", takes_writes)
    if promoted.data is Data.INTACT:
        return [member for member in cluster.members if member.data is Data.LOST]
    world.note(f"{promoted.name} is promoted alone")
    outsiders = cluster.intact
    cluster.members = [promoted]
    # The location belongs to the other side.
    cluster.backup = None
    promoted.data = Data.INTACT
    for outsider in outsiders:
        outsider.data = Data.STRANGE
    return outsiders


def follow_and_promote(world: World) -> None:
    """Clients write to both sides all the time, and the promoted cluster owes what either has acknowledged."""
    ensure_majority(world)
    source = world.cluster
    standby = start_standby(world)
    disturb_standby(world, standby)
    world.note("kvorum promote")
    if not world.run("promote", endpoints(standby.members)).succeeded:
        world.stop([member for member in standby.members if member.data is Data.LOST], kill=True)
        world.insist("promote", at=standby.intact)
    for member in source.voting:
        with suppress(NotYet):
            world.oracle.write(member.client_port)
            raise Violation(f"etcd's member {member.name} takes a write after the promotion")
    world.cluster = standby
    outsiders = find_promoted(world)
    check(world)
    for outsider in outsiders:
        with suppress(NotYet):
            world.oracle.read(outsider.name, outsider.client_port, 1.0)
    world.stop(source.machines + outsiders, kill=True)
    world.standby = []
    standby.flags = []
    finish(world, [machine.disk for machine in source.machines])
