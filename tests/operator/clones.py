"""Steps that run a clone of a disk beside its original, which must come to no harm: docs/reference/staging.md.

Each clone is a cluster of one member at new addresses, and is deleted at the end of its step.
"""

import json
import signal
from functools import partial

import gateway
from checks import check, wait_for_finding
from cluster import Cluster, Data, Kind, Machine, endpoints
from disks import Disk, absent
from gateway import Write
from membership import ensure_all, restart_all
from oracle import describe
from recovery import wait_for_backup
from regions import check_standby, other_site, site_status, wait_for_role
from waiting import NotYet, Violation
from world import World


def clone_disk(world: World, original: Machine) -> Disk:
    """Takes a snapshot of the volumes of a running member."""
    assert original.process
    home = world.new_path("disks", original.name)
    world.note(f"clone the disk of {original.label} to {home.name}")
    original.process.freeze()
    disk = original.disk.copy(home)
    original.process.send_signal(signal.SIGCONT)
    return disk


def clone_member(world: World, site: Cluster, original: Machine) -> Cluster:
    """Returns a stopped clone, which is forced if its original has peers. It keeps their addresses in its settings."""
    machine = world.new_machine(original.name, clone_disk(world, original))
    machine.data = Data.INTACT
    listed = [machine if member is original else member for member in site.members]
    clone = Cluster(site.kind, site.token, [machine], listed, standby_of=site.standby_of)
    if len(listed) > 1:
        force_in_isolation(world, clone)
    return clone


def force_in_isolation(world: World, clone: Cluster) -> None:
    """A member refuses the flag while it reaches a working cluster, so the clone gets a network of its own."""
    machine = clone.machines[0]
    # Only etcd's flags can force a cluster.
    clone.kind = Kind.ETCD_FLAGS
    machine.disk.suit_etcd_flags()
    (machine.disk.root / ".force-new-cluster-used").unlink(missing_ok=True)

    # Some clones are stopped before they have committed the entry that removes their peers.
    last_line = "forced a new cluster" if world.chance(0.2) else "ready to serve client requests"

    def is_forced() -> None:
        if not machine.process or last_line not in machine.process.output():
            raise NotYet(f"it has not logged {last_line!r}")

    world.start([machine], "--force-new-cluster", cluster=clone, is_isolated=True)
    world.wait(f"{machine.label} is forced", is_forced)
    world.stop([machine])


def clone_site(world: World, site: Cluster) -> Cluster:
    return clone_member(world, site, world.random.choice(site.members))


def start_clone(world: World, clone: Cluster) -> None:
    world.start(clone.machines, cluster=clone)


def delete_clone(world: World, clone: Cluster) -> None:
    world.stop(clone.machines)
    world.discard(clone.machines[0].disk)


def check_independence(world: World, clone: Cluster) -> Write:
    """The clone and the cluster both take writes, and neither gets the other's. Returns the clone's write."""
    machine = clone.machines[0]
    write = partial(world.oracle.write, machine.client_port, is_owed=False)
    foreign = world.wait(f"{machine.label} takes a write", write)

    earlier = world.oracle.owed
    check(world)
    check_standby(world)
    for member in world.cluster.expected_to_serve() + world.standby:
        view = world.wait(f"{member.label} serves", partial(gateway.read, member.client_port))
        if foreign in view.writes:
            raise Violation(f"{member.label} serves {foreign.key}, which was written to the clone")

    view = world.wait(f"{machine.label} serves", partial(gateway.read, machine.client_port))
    if leaked := view.writes & (world.oracle.owed - earlier):
        raise Violation(f"the clone {machine.label} serves later writes of its original: {describe(leaked)}")
    return foreign


def force_clone(world: World) -> None:
    """Both sides go on and report a split brain, also without the member that was cloned."""
    ensure_all(world)
    cluster = world.cluster
    original = world.random.choice(cluster.members)
    peers = [member for member in cluster.members if member is not original]
    clone = clone_member(world, cluster, original)
    start_clone(world, clone)

    # Until the cluster has stored its verdict, a stop of the original would make the clone a recovery.
    for member in clone.machines + peers:
        wait_for_finding(world, member, "other-history", "split brain")
    check_independence(world, clone)

    if len(peers) >= cluster.majority:
        world.stop(world.random.choice([[original], cluster.members]))
        world.start(peers)
    else:
        restart_all(world)
    for member in peers:
        wait_for_finding(world, member, "other-history", "split brain")
    check_independence(world, clone)

    world.start([original])
    check(world)
    delete_clone(world, clone)


def restore_clone(world: World) -> None:
    """Follows the recipe for a staging copy, with a disk of either site."""
    ensure_all(world)
    site = world.random.choice([world.cluster, world.other_site or world.cluster])
    source = clone_disk(world, world.random.choice(site.members))
    source.link_parts()

    machine = world.new_machine("staging", Disk(world.new_path("disks", "staging")))
    machine.disk.home.mkdir()
    staging = Cluster(Kind.LISTED, "staging", [machine], [machine])
    output = world.must("restore", source.data, *staging.identity_flags(machine))
    if world.other_site and "second primary" not in output:
        raise Violation(f"the restore of a site does not warn of a second primary: {output}")
    world.discard(source)

    start_clone(world, staging)
    check_independence(world, staging)
    delete_clone(world, staging)


def clone_with_backup_location(world: World) -> None:
    """The clone keeps --backup-to. The location must then restore the original's history, or refuse."""
    ensure_all(world)
    cluster = world.cluster
    backup = cluster.backup
    assert backup

    # A clone can take over only while its original stores nothing.
    with world.writer.pause:
        wait_for_backup(world, backup, max(write.revision for write in world.oracle.owed))
        clone = clone_site(world, cluster)
        clone.backup = backup
        if world.chance(0.7):
            # Without the addresses of its peers, the clone causes no verdict, which the original would store.
            clone.members = clone.machines
        start_clone(world, clone)
        foreign = check_independence(world, clone)
    owed = world.oracle.owed

    def has_notice() -> bool:
        listing = world.run("backup", "list", backup, "--output=json")
        has_takeover = listing.stdout and json.loads(listing.stdout).get("takeover")
        saved = world.new_path("saved", "restored")
        saved.mkdir()
        outcome = world.run("snapshot", "save", saved / "snapshot", "--format=etcd", f"--from={backup}")
        if has_takeover:
            if outcome.succeeded or world.run("backup", "verify", backup).succeeded:
                raise Violation("a backup with a takeover notice is restored or verified without a flag")
            return True
        if absent(owed | {foreign}, saved) != {foreign}:
            raise NotYet(f"it has no notice, and other writes than the original: {outcome.output}")
        return False

    is_taken = world.wait("the backup has the original's history or a notice", has_notice, 1.0)
    world.note("the backup has a takeover notice" if is_taken else "the original keeps its backup")
    delete_clone(world, clone)
    cluster.backup = world.new_path("saved", "backup")
    restart_all(world)


def check_no_switchover(world: World, members: list[Machine]) -> None:
    outcome = world.run("promote", endpoints(members))
    if outcome.succeeded:
        raise Violation(f"a switchover to {members[0].label} is not refused: {outcome.output}")


def clone_standby(world: World) -> None:
    """Two standbys with one ID are reported, and neither can demote the primary."""
    ensure_all(world)
    standby = other_site(world)
    clone = clone_site(world, standby)
    start_clone(world, clone)

    for member in (world.cluster.members[0], clone.machines[0], standby.members[0]):
        wait_for_finding(world, member, "duplicate-site")
    check_no_switchover(world, clone.machines)
    check_no_switchover(world, standby.members)
    check(world)
    check_standby(world)
    delete_clone(world, clone)


def clone_primary(world: World) -> None:
    """The clone calls the standby at its stored addresses, and the standby must stay with the original."""
    ensure_all(world)
    clone = clone_site(world, world.cluster)
    start_clone(world, clone)
    check_independence(world, clone)

    standby = other_site(world)
    world.stop(standby.members)
    world.start(standby.members, cluster=standby)
    check_independence(world, clone)
    delete_clone(world, clone)


def forget_lost_sites(world: World, primary: Cluster, standby: Cluster) -> None:
    """The original primary may run at a lost site's addresses. A clone that finds it there refuses a switchover."""
    standby_id = world.wait("the standby answers", partial(site_status, standby.machines[0]))["id"]
    machine = primary.machines[0]
    world.wait(f"{machine.label} serves", partial(gateway.read, machine.client_port))
    for other in world.wait(f"{machine.label} answers", partial(site_status, machine)).get("others", []):
        if other["id"] != standby_id:
            world.insist("standby", "forget", f"{other['id']:08x}", "--yes", at=[machine])


def clone_both_sites(world: World) -> None:
    """The clones name each other in --standby-of and switch over. The original sites keep their roles."""
    ensure_all(world)
    # The standby is cloned first, so that it has nothing that the clone of the primary lacks.
    standby = clone_site(world, other_site(world))
    check(world)
    primary = clone_site(world, world.cluster)
    standby.follow(primary.machines)
    primary.follow(standby.machines)

    # While its own primary is down, the clone must not turn to the one whose addresses it has stored.
    start_clone(world, standby)
    world.wait("the clone of the standby answers", partial(site_status, standby.machines[0]))
    check_no_switchover(world, standby.machines)

    start_clone(world, primary)
    forget_lost_sites(world, primary, standby)
    world.insist("promote", at=standby.machines)
    check_independence(world, standby)
    wait_for_role(world, world.cluster, "writer")
    wait_for_role(world, other_site(world), "standby")
    delete_clone(world, standby)
    delete_clone(world, primary)
