"""Steps that make a new cluster from saved or remaining data: docs/guide/backup.md, and "Lost disks"."""

import re
from pathlib import Path

from checks import check, check_strangers
from cluster import Cluster, Data, Kind, Machine
from disks import Disk, absent
from gateway import Write
from membership import ensure_all, ensure_majority, found, resize_to
from volumes import copies_of_all_members, put_back
from waiting import NotYet, Violation, eventually, within
from world import Snapshot, World


def save_snapshot(world: World, file_format: str = "") -> None:
    ensure_majority(world)
    path = world.new_path("saved", "snapshot")
    is_etcd = world.cluster.kind is Kind.ETCD
    file_format = file_format or ("etcd" if is_etcd else world.random.choice(["kvorum", "etcd"]))
    member = world.random.choice(world.cluster.voting)
    view = world.wait(f"{member.name} serves", lambda: world.oracle.read(member.name, member.client_port))
    world.insist("snapshot", "save", str(path), f"--format={file_format}", at=[member])
    world.snapshots.append(Snapshot(path, view.writes))


def begin_anew(world: World, writes: frozenset[Write], size: int = 0, kind: Kind | None = None) -> list[Disk]:
    """Stops the cluster, and plans another on empty directories. Returns the disks that it has moved aside."""
    before = world.cluster
    world.stop_all()
    world.oracle.go_back_to(writes)
    kind = kind or (Kind.ETCD_FLAGS if before.kind is Kind.ETCD else before.kind)
    # Only the docs of --discover ask for a new token.
    token = before.token if kind is not Kind.DISCOVER and world.chance(0.5) else ""
    cluster = world.succeed(kind, before.machines[: size or world.random.choice([1, 3])], token)
    aside: list[Disk] = []
    for machine in cluster.machines:
        machine.stale_port = None
        machine.data = Data.STRANGE
        if kind is Kind.ETCD or (machine in cluster.members and world.chance(0.4)):
            aside.append(machine.disk)
            machine.disk = world.new_disk(machine.name, kind)
        elif machine in cluster.members:
            world.empty([machine])
    return aside


def start_restored(world: World) -> None:
    """A member may refuse a restored directory if its settings place a part elsewhere. The operator then moves it."""
    found(world)

    def serves() -> None:
        for member in world.cluster.members:
            if not member.is_alive() and member.disk.place_parts():
                world.stop([member], kill=True)
                world.start([member])
        for member in world.cluster.members:
            world.oracle.read(member.name, member.client_port)

    eventually("the restored members serve", serves)


def choose_bump(world: World) -> int:
    """Returns 0 for the default, or a bump above all revisions that clients have seen, which a standby needs."""
    if not world.other_site and world.chance(0.7):
        world.headers.forget_revision()
        return 0
    restored = max((write.revision for write in world.oracle.owed), default=0)
    return max(world.headers.revision - restored, 0) + 1_000_000


def restore(world: World, source: Path) -> None:
    """Starts the planned cluster from a snapshot or a directory."""
    cluster = world.cluster
    bump = choose_bump(world)
    if cluster.kind is Kind.DISCOVER:
        found(world, f"--initial-snapshot={source}", *([f"--initial-revision-bump={bump}"] if bump else []))
        return
    command = ["etcdutl", "snapshot", "restore"] if cluster.kind.has_etcd_flags else ["restore"]
    compaction = ["--mark-compacted"] if cluster.kind.has_etcd_flags else []
    bump_flags = [f"--bump-revision={bump}", *compaction] if bump else []
    for member in cluster.members:
        world.must(*command, source, *cluster.identity_flags(member), *bump_flags)
    start_restored(world)


def finish(world: World, aside: list[Disk]) -> None:
    """Deletes the old disks once the new cluster is seen to have the data."""
    check(world)
    for disk in aside:
        world.discard(disk)


def restore_snapshot(world: World) -> None:
    if not world.snapshots:
        save_snapshot(world)
    snapshot = world.random.choice(world.snapshots[-2:])
    aside = begin_anew(world, snapshot.writes)
    restore(world, snapshot.path)
    finish(world, aside)


def remaining_writes(world: World, survivor: Machine) -> frozenset[Write]:
    """The writes that a stopped member has served, or has in its files."""
    owed = world.oracle.owed
    return owed - absent(owed - survivor.holds, survivor.disk.home)


def readable_members(cluster: Cluster) -> list[Machine]:
    """The commands that read a directory have no flag for a log in etcd's --wal-dir."""
    return [member for member in cluster.intact if not (cluster.kind.has_etcd_flags and member.disk.is_log_apart)]


def restore_directory(world: World) -> None:
    before = world.cluster
    survivor = world.random.choice(readable_members(before))
    world.stop_all()
    writes = remaining_writes(world, survivor)
    remaining = survivor.disk
    survivor.disk = world.new_disk(survivor.name, before.kind)
    remaining.link_parts()
    aside = begin_anew(world, writes)
    source = remaining.data
    if before.kind.has_etcd_flags:
        source = world.new_path("saved", "snapshot")
        world.must("snapshot", "save", source, "--format=etcd", f"--data-dir={remaining.data}")
    restore(world, source)
    finish(world, [*aside, remaining])


def found_from_set_aside(world: World) -> None:
    """All data stays in the directories, as "Lost disks" has it."""
    before = world.cluster
    survivor = world.random.choice(before.intact)
    world.stop_all()
    world.oracle.go_back_to(remaining_writes(world, survivor))
    world.note(f"set all data aside, and found from that of {survivor.name}")
    name = world.new_path("saved", "set-aside-old").name
    aside = {member: member.disk.set_aside(name) for member in before.members}
    for spare in before.spares:
        spare.data = Data.STRANGE
    world.succeed(Kind.DISCOVER, before.members)
    restore(world, aside[survivor])


def restore_unfinished_directory(world: World) -> None:
    """A member dies while it joins, and the operator tries its directory as a source."""
    ensure_all(world)
    member = world.random.choice(world.cluster.members)
    world.stop([member])
    world.discard(member.disk)
    member.disk = Disk(world.new_path("disks", member.name))
    member.data = Data.LOST
    world.start([member])
    within(10.0, lambda: (member.disk.store / "CURRENT").exists(), 0.003)
    world.stop([member], kill=True)
    target = world.new_path("saved", "restored")
    outcome = world.run("restore", member.disk.data, f"--data-dir={target}")
    if outcome.succeeded and "restored 0 keys" in outcome.output:
        raise Violation(f"the directory of {member.name} never got its state, and is restored: {outcome.output}")
    world.start([member])


def wait_for_backup(world: World, backup: Path, revision: int) -> None:
    def has_caught_up() -> None:
        output = world.run("backup", "verify", backup).output
        verified = re.search(r"verified revision (\d+)", output)
        if not verified or int(verified[1]) < revision:
            raise NotYet(output)

    world.wait(f"the backup reaches revision {revision}", has_caught_up, 1.5)


def restore_moment(world: World, backup: Path, writes: frozenset[Write], size: int, revision: int | None) -> None:
    aside = begin_anew(world, writes, size)
    cluster = world.cluster
    at = [f"--at={revision}"] if revision else []
    if cluster.kind is Kind.DISCOVER:
        found(world, f"--initial-backup={backup}", *([f"--initial-backup-at={revision}"] if revision else []))
    elif cluster.kind is Kind.LISTED:
        for member in cluster.members:
            world.must("restore", backup, *at, *cluster.identity_flags(member))
        start_restored(world)
    else:
        snapshot = world.new_path("saved", "snapshot")
        world.must("snapshot", "save", snapshot, f"--from={backup}", *at, "--format=etcd")
        restore(world, snapshot)
    finish(world, aside)


def restore_backup(world: World) -> None:
    """Restores the newest moment. Clients use it, and then the operator may restore once more."""
    ensure_majority(world)
    backup = world.cluster.backup
    assert backup
    # A moment can be restored only if a base precedes it.
    wait_for_backup(world, backup, 0)
    check(world)
    writes = world.oracle.owed
    revision = max(write.revision for write in writes)
    wait_for_backup(world, backup, revision)
    size = world.random.choice([1, 1, 3])
    # Members that are restored one by one need a fixed moment.
    restore_moment(world, backup, writes, size, None if size == 1 else revision)
    if world.chance(0.5):
        if world.cluster.kind is Kind.LISTED and size > 1:
            # Members that are restored one by one ignore earlier restores.
            world.headers.forget_revision()
        restore_moment(world, backup, writes, size, revision)


def reinstall(world: World) -> None:
    """The operator gives up the data, and grows a new cluster on the same machines."""
    aside = begin_anew(world, frozenset(), size=1)
    # Empty disks show nothing of the old cluster.
    world.headers.forget_all_terms()
    world.headers.forget_revision()
    found(world)
    finish(world, aside)
    resize_to(world, 3)


def force_survivor(world: World, survivor: Machine) -> None:
    before = world.cluster
    world.stop_all()
    world.oracle.go_back_to(remaining_writes(world, survivor))
    # As in etcd, the flag goes on from the survivor's revision.
    world.headers.forget_revision()
    for machine in before.machines:
        machine.disk.suit_etcd_flags()
        if machine is not survivor:
            machine.data = Data.STRANGE
    world.succeed(Kind.ETCD_FLAGS, [survivor], before.token)
    world.start([survivor], "--force-new-cluster")
    check(world)
    # The flag counts again only after a start without it.
    world.stop([survivor])
    world.start([survivor])


def force_old_disk(world: World) -> None:
    """The operator stops all members for good, recovers from a copied disk, and may do so again from another."""
    copy = world.random.choice(copies_of_all_members(world))
    for _ in range(world.random.choice([1, 2])):
        survivor = world.random.choice(list(copy.disks))
        world.stop_all()
        put_back(world, copy, survivor)
        survivor.data = Data.INTACT
        world.oracle.go_back_to(copy.writes)
        force_survivor(world, survivor)
        check(world)


def force_new_cluster(world: World) -> None:
    before = world.cluster
    survivor = world.random.choice(before.intact)
    others = [member for member in before.intact if member is not survivor]
    force_survivor(world, survivor)
    if before.kind is Kind.ETCD_FLAGS and world.chance(0.6):
        check(world)
        world.start(others, cluster=before)
        check_strangers(world, others)
