"""Steps that start, stop, add, remove, replace and move members: docs/guide/members.md and its references."""

import re

import gateway
from checks import check, check_strangers
from cluster import Data, Kind, Machine
from waiting import NotYet, Violation, within
from world import World


def found(world: World, *first_flags: str) -> None:
    """Starts all members of a new cluster."""
    cluster = world.cluster
    for member in cluster.members:
        member.data = Data.INTACT
        member.joins = False
    if first_flags:
        # kvorum refuses --store-dir together with a source for the founding.
        disk = cluster.members[0].disk
        if disk.store.exists():
            disk.store.rename(disk.home / world.new_path("disks", "unused").name)
        disk.is_store_apart = False
    world.start(cluster.members[:1], *first_flags)
    world.start(cluster.members)
    if cluster.kind is Kind.DISCOVER:
        world.insist("cluster", "found", "--wait=20s", at=cluster.members[:1])


def ensure_majority(world: World) -> None:
    """Starts no more members than the cluster needs to serve."""
    cluster = world.cluster
    if not cluster.expected_to_serve():
        stopped = world.shuffled([member for member in cluster.intact if not member.process])
        world.start(stopped[: cluster.majority - len(cluster.voting)])
        check(world)


def ensure_all(world: World) -> None:
    """Starts or replaces each member that does not serve."""
    cluster = world.cluster
    if cluster.voting != cluster.intact:
        world.start(cluster.intact)
        check(world)
    for member in list(cluster.members):
        if member.data is not Data.INTACT:
            replace_member(world, member)


def stop(world: World) -> None:
    world.stop([world.random.choice(world.cluster.started)], kill=False)


def kill(world: World) -> None:
    world.stop([world.random.choice(world.cluster.started)], kill=True)


def start(world: World) -> None:
    world.start([world.random.choice([member for member in world.cluster.intact if not member.process])])


def restart_all(world: World) -> None:
    world.stop_all()
    world.start(world.shuffled(world.cluster.intact))


def add_by_api(world: World, machine: Machine) -> None:
    """Adds a learner, starts it and promotes it, as kubeadm does."""
    port = next(member for member in world.cluster.voting if member is not machine).client_port
    world.note(f"add {machine.name} through etcd's API")

    def added() -> gateway.Listed:
        for row in gateway.members(port):
            if row.peer_port == machine.peer_port:
                return row
        gateway.call(port, "cluster/member/add", {"peerURLs": [f"http://{machine.peer}"], "isLearner": True})
        raise NotYet("it is not listed")

    def promoted() -> None:
        row = added()
        if row.is_learner:
            gateway.call(port, "cluster/member/promote", {"ID": str(row.member_id)})

    world.wait(f"{machine.name} is added", added)
    # etcd compares the flags of a new member with its list.
    for member in world.cluster.machines:
        member.stale_port = None
    join(world, machine)
    world.wait(f"{machine.name} is promoted", promoted)


def remove_member(world: World, member: Machine) -> None:
    cluster = world.cluster
    cluster.members.remove(member)
    port = cluster.voting[0].client_port

    def removed() -> None:
        for row in gateway.members(port):
            if row.peer_port == member.peer_port:
                gateway.call(port, "cluster/member/remove", {"ID": str(row.member_id)})

    if cluster.kind.has_etcd_flags:
        world.note(f"remove {member.name} through etcd's API")
        world.wait(f"{member.name} is removed", removed)
    else:
        world.insist("member", "remove", member.name)


def join(world: World, machine: Machine) -> None:
    if machine not in world.cluster.members:
        world.cluster.members.append(machine)
    machine.joins = True
    machine.data = Data.INTACT
    world.start([machine])


def add_member(world: World, machine: Machine) -> None:
    cluster = world.cluster
    if cluster.kind is Kind.DISCOVER:
        # A member that this cluster has removed returns with its old data.
        if machine.data is not Data.LOST or world.chance(0.3):
            world.empty([machine])
        world.insist("cluster", "resize", str(len(cluster.members) + 1))
        cluster.members.append(machine)
        world.start([machine])
        world.wait(f"{machine.name} joins", lambda: serves_restarted(world, machine))
        machine.data = Data.INTACT
        return
    world.empty([machine])
    if cluster.kind.has_etcd_flags:
        add_by_api(world, machine)
    elif world.chance(0.3):
        add_by_token(world, machine)
    else:
        world.insist("member", "add", machine.name, f"--peer={machine.peer}")
        join(world, machine)


def serves_restarted(world: World, machine: Machine) -> None:
    """Reads from a machine that the supervisor of the cluster does not look after yet."""
    if machine.process and not machine.is_alive():
        machine.process = machine.process.again()
    world.oracle.read(machine.label, machine.client_port)


def add_by_token(world: World, machine: Machine) -> None:
    cluster = world.cluster
    output = world.insist("member", "token", "create")
    token = re.search(r"--join-token[ =](\S+)", output)
    if not token:
        raise Violation(f"`kvorum member token create` prints no command: {output}")
    machine.joins = False
    alone = world.new_cluster(cluster.kind, cluster.machines, [machine], cluster.token)
    alone.backup = cluster.backup
    world.start([machine], f"--join-through={cluster.voting[0].client}", f"--join-token={token[1]}", cluster=alone)
    join(world, machine)


def resize_to(world: World, size: int) -> None:
    cluster = world.cluster
    cluster.note_change()
    while len(cluster.members) < size:
        add_member(world, cluster.spares[0])
        check(world)
    while len(cluster.members) > size:
        if cluster.kind is Kind.DISCOVER:
            leaving = cluster.members[size:]
            del cluster.members[size:]
            world.insist("cluster", "resize", str(size), "--wait=20s")
        else:
            leaving = [world.random.choice(cluster.members)]
            remove_member(world, leaving[0])
        check(world)
        for machine in leaving:
            within(2.0, lambda machine=machine: not machine.is_alive())
            machine.data = Data.LOST
        world.stop(leaving)


def replace_member(world: World, member: Machine) -> None:
    cluster = world.cluster
    cluster.note_change()
    world.stop([member])
    world.empty([member])
    if cluster.kind is Kind.DISCOVER:
        world.start([member])
    elif cluster.kind is Kind.LISTED:
        world.insist("member", "replace", member.name)
        join(world, member)
    else:
        remove_member(world, member)
        add_by_api(world, member)
    check(world)


def replace(world: World) -> None:
    cluster = world.cluster
    broken = [member for member in cluster.members if member.data is not Data.INTACT]
    if broken:
        ensure_majority(world)
    else:
        ensure_all(world)
    replace_member(world, world.random.choice(broken or cluster.members))


def former_members(world: World) -> list[Machine]:
    return [spare for spare in world.cluster.spares if (spare.disk.root / "identity").exists()]


def start_former_member(world: World) -> None:
    ensure_majority(world)
    machine = world.random.choice(former_members(world))
    world.start([machine])
    check_strangers(world, [machine])


def change_address(world: World) -> None:
    ensure_all(world)
    cluster = world.cluster
    cluster.note_change()
    member = world.random.choice(cluster.members)
    port = next(world.ports)
    world.note(f"move {member.name} from peer port {member.peer_port} to {port}")
    if cluster.kind.has_etcd_flags:
        update: dict[str, object] = {"ID": str(member.member_id), "peerURLs": [f"http://127.0.0.1:{port}"]}
        world.wait("the address is updated", lambda: gateway.call(member.client_port, "cluster/member/update", update))
    # With --discover, the address is in the settings of all members.
    world.stop(cluster.members if cluster.kind is Kind.DISCOVER else [member])
    member.stale_port = member.peer_port if cluster.kind is Kind.ETCD and world.chance(0.7) else None
    member.peer_port = port
    member.client_port = next(world.ports)
    world.start(cluster.members)


def switch_to_discover(world: World) -> None:
    ensure_all(world)
    cluster = world.cluster
    cluster.machines = cluster.members + cluster.spares
    cluster.kind = Kind.DISCOVER
    cluster.note_change()
    for member in cluster.members:
        world.stop([member])
        world.start([member])
        check(world)
