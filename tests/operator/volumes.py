"""Steps that copy, roll back, empty, mount and move directories."""

import signal
from contextlib import suppress

from checks import check, check_strangers, let_start
from cluster import Data, Kind, Machine, names
from membership import ensure_all, resize_to
from waiting import NotYet, within
from world import Copy, World


def copy_disks(world: World) -> None:
    """Copies the disks of stopped members, or takes snapshots of the volumes of running ones."""
    ensure_all(world)
    cluster = world.cluster
    if world.chance(0.3):
        world.stop_all()
    home = world.new_path("saved", "copy")
    home.mkdir()
    world.note(f"copy the disks of {names(cluster.members)} to {home.name}")
    processes = [member.process for member in cluster.members if member.process]
    with world.writer.pause:
        for process in processes:
            process.freeze()
        disks = {member: member.disk.copy(home / member.name) for member in cluster.members}
        member_ids = {member: member.member_id for member in cluster.members}
        world.copies.append(Copy(home.name, cluster, cluster.changes, disks, member_ids, world.oracle.owed))
        for process in processes:
            process.send_signal(signal.SIGCONT)
    world.start(cluster.members)


def resize(world: World) -> None:
    """A careful operator first copies the disk of a sole member."""
    ensure_all(world)
    size = len(world.cluster.members)
    if size == 1:
        copy_disks(world)
        check(world)
    resize_to(world, world.random.choice([one for one in (1, 1, 1, 2, 3, 3, 3, 3, 3, 3, 4, 5) if one != size]))


def put_back(world: World, copy: Copy, member: Machine) -> None:
    world.discard(member.disk)
    world.note(f"put {copy.label} back on {member.name}")
    member.disk = copy.disks[member].copy(world.new_path("disks", member.name))
    member.holds = frozenset()


def copies_of_a_member(world: World) -> list[Copy]:
    cluster = world.cluster
    return [
        copy
        for copy in world.copies
        if copy.cluster.kind.has_etcd_flags == cluster.kind.has_etcd_flags and copy.disks.keys() & cluster.members
    ]


def write_to_stranger(world: World, stranger: Machine, writes: int) -> None:
    """Lets the other history grow, if the member serves. Its length decides which log seems to be ahead."""

    def is_done() -> bool:
        with suppress(NotYet):
            for _ in range(writes):
                world.oracle.write(stranger.client_port, is_owed=False)
            return True
        return not stranger.is_alive()

    within(2.0, is_done)


def roll_back_one(world: World) -> None:
    """One member gets an old disk, possibly of an earlier cluster. The others have each write, so all stay owed."""
    ensure_all(world)
    cluster = world.cluster
    copy = world.random.choice(copies_of_a_member(world)[-3:])
    member = world.random.choice([member for member in cluster.members if member in copy.disks])
    starts_first = world.chance(0.5)
    with world.writer.pause:
        check(world)
        world.stop(cluster.members if starts_first else [member])
    put_back(world, copy, member)
    was_alone = len(copy.disks) == 1
    if copy.cluster is not cluster or was_alone:
        member.data = Data.STRANGE
    elif copy.member_ids[member] != member.member_id:
        member.data = Data.LOST
    if member.data is not Data.INTACT:
        cluster.note_change()
    world.start([member])
    let_start([member])
    if was_alone:
        write_to_stranger(world, member, world.random.choice([0, 3, 20, 60]))
    world.start(cluster.members)
    if member.data is Data.STRANGE:
        check_strangers(world, [member])


def copies_of_all_members(world: World) -> list[Copy]:
    return [copy for copy in world.copies if copy.cluster is world.cluster and copy.changes == world.cluster.changes]


def roll_back_majority(world: World) -> None:
    """A majority goes on from old disks. That drops the later writes, but the other members must keep their copies."""
    before = world.cluster
    copy = world.random.choice(copies_of_all_members(world))
    chosen = world.shuffled(before.members)[: world.random.choice([before.majority] * 2 + [len(before.members)])]
    others = [member for member in before.intact if member not in chosen]
    world.stop_all()
    for machine in before.machines:
        machine.data = Data.INTACT if machine in chosen else Data.STRANGE
    for member in chosen:
        put_back(world, copy, member)
    world.oracle.go_back_to(copy.writes)
    # These members cannot tell their start from an ordinary one.
    world.headers.forget_term(before)
    world.headers.forget_revision()
    world.succeed(before.kind, before.members, before.token)
    world.start(chosen)
    check(world)
    world.start(others)
    check_strangers(world, others)


def empty_directory(world: World) -> None:
    """A member loses its files, and its supervisor starts it again. It must not vote, so all writes stay owed."""
    cluster = world.cluster
    member = world.random.choice(cluster.intact)
    world.stop([member])
    world.empty([member])
    cluster.note_change()
    # With --initial-cluster, empty members may be a new cluster: all of them, or with etcd's flags a majority.
    if cluster.kind is Kind.DISCOVER or len(cluster.members) - len(cluster.intact) < cluster.majority:
        world.start([member])
        let_start([member])


def mount_late(world: World) -> None:
    """After a power cut, members start before their volumes are mounted."""
    ensure_all(world)
    cluster = world.cluster
    is_discovering = cluster.kind is Kind.DISCOVER
    most = len(cluster.members) if is_discovering else cluster.majority - 1
    late = world.shuffled(cluster.members)[: world.random.randint(1, most)]
    world.stop_all()
    world.note(f"leave the volumes of {names(late)} unmounted")
    for member in late:
        member.disk.detach_volume()
        member.data = Data.LOST
    world.start(cluster.members)
    let_start(late)
    check(world)
    # Only a member in the lobby promises to look at its disk again. The others may run on the mount point.
    is_waiting = is_discovering and not cluster.expected_to_serve()
    member_ids = {member: member.member_id for member in late}
    world.note(f"mount the volumes of {names(late)}")
    for member in late:
        member.disk.mount_volume()
    if is_waiting:
        world.stop(late[: world.random.randrange(len(late))])
    else:
        world.stop(late)
    for member in late:
        member.data = Data.LOST if is_discovering and not is_waiting else Data.INTACT
    world.start(late)
    check(world)
    # On a slow machine, a member may have joined anew between two mounts.
    for member in late:
        if is_waiting and member.member_id != member_ids[member]:
            world.stop([member], kill=True)
            member.data = Data.LOST
            world.start([member])


def change_directories(world: World) -> None:
    member = world.random.choice(world.cluster.intact)
    world.stop([member])
    disk = member.disk
    disk.move(world.new_path("disks", member.name))
    if not world.cluster.kind.has_etcd_flags:
        disk.rearrange(is_log_apart=world.chance(0.4), is_store_apart=world.chance(0.4))
    world.note(f"move {member.name} to {disk.home.name}; apart: log {disk.is_log_apart}, store {disk.is_store_apart}")
    world.start([member])
