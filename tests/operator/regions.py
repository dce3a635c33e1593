"""Steps with a standby of kvorum: docs/reference/regions.md. `world.cluster` is the site that takes the writes."""

import base64
import json
from contextlib import suppress
from functools import partial

import gateway
from checks import check, check_headers
from cluster import Cluster, Data, Kind, Machine
from gateway import Json, Write
from membership import ensure_all, ensure_majority, serves_restarted
from oracle import describe
from waiting import NotYet, Violation
from world import World


def other_site(world: World) -> Cluster:
    assert world.other_site
    return world.other_site


def check_standby(world: World) -> None:
    """A linearizable read at a standby needs the writer, and then has all of its writes."""
    if world.other_site and world.cluster.expected_to_serve():
        for member in world.other_site.members:
            world.wait(f"{member.label} serves as a standby", partial(serves_restarted, world, member))
        check_headers(world, world.other_site, world.other_site.members)


def site_status(member: Machine) -> Json:
    return gateway.call(member.client_port, "kvorum/site", {})


def wait_for_role(world: World, site: Cluster, role: str) -> None:
    def has_role(member: Machine) -> None:
        status = site_status(member)
        if status.get("role") != f"SITE_ROLE_{role.upper()}" or status.get("awaits_snapshot"):
            raise NotYet(str(status))

    for member in site.started:
        world.wait(f"{member.label} has the role {role}", partial(has_role, member))


def found_standby(world: World, standby: Cluster) -> None:
    standby.follow(world.cluster.members)
    for member in standby.members:
        member.data = Data.INTACT
        member.joins = False
    world.start(standby.members, cluster=standby)
    if standby.kind is Kind.DISCOVER:
        world.insist("cluster", "found", "--wait=20s", at=standby.members[:1])


def plan_standby(world: World) -> Cluster:
    primary = world.cluster
    if not primary.kind.has_etcd_flags and world.chance(0.6):
        # One recipe gives both sites the same names and token, from which the ID of the bootstrap is derived.
        machines = world.new_machines(primary.kind, "".join(machine.name for machine in primary.machines))
        return world.new_cluster(
            primary.kind, machines, machines[: 1 if len(primary.members) == 1 else 3], primary.token
        )
    kind = world.random.choice([Kind.DISCOVER, Kind.LISTED])
    machines = world.new_machines(kind, "vwxyz" if primary.machines[0].name in "abcde" else "abcde")
    return world.new_cluster(kind, machines, machines[: world.random.choice([1, 3])])


def begin_standby(world: World) -> None:
    ensure_majority(world)
    standby = plan_standby(world)
    world.other_site, world.standby = standby, standby.members
    found_standby(world, standby)


def delete_standby(world: World) -> None:
    machines = other_site(world).machines
    world.stop(machines)
    world.other_site, world.standby = None, []
    world.cluster.standby_of = []
    for machine in machines:
        world.discard(machine.disk)


def restart_standby(world: World) -> None:
    standby = other_site(world)
    members = world.shuffled(standby.members)[: world.random.choice([1, 3])]
    world.stop(members)
    world.start(members, cluster=standby)


def lose_disk_of_standby(world: World) -> None:
    """A standby of one member begins again."""
    ensure_majority(world)
    check_standby(world)
    standby = other_site(world)
    standby.note_change()
    member = world.random.choice(standby.members)
    world.stop([member])
    world.empty([member])
    if len(standby.members) == 1:
        # The new cluster cannot continue the backup of the old one.
        if standby.backup:
            standby.backup = world.new_path("saved", "backup")
        found_standby(world, standby)
        return
    if standby.kind is Kind.LISTED:
        world.insist("member", "replace", member.name, at=standby.voting)
        member.joins = True
    world.start([member], cluster=standby)

    def votes() -> None:
        serves_restarted(world, member)
        voters = [row.peer_port for row in gateway.members(member.client_port) if not row.is_learner]
        if sorted(voters) != sorted(one.peer_port for one in standby.members):
            raise NotYet(f"the voters have the ports {voters}")

    world.wait(f"{member.label} votes again", votes)
    member.data = Data.INTACT


def swap_roles(world: World) -> None:
    """A copy of disks from before a switch is not rolled back, because it would be a second writer."""
    old, new = world.cluster, other_site(world)
    old.note_change()
    new.note_change()
    world.cluster, world.other_site, world.standby = new, old, old.members


def check_refusal(world: World, site: Cluster) -> None:
    for member in site.started:
        with suppress(NotYet):
            world.oracle.write(member.client_port)
            raise Violation(f"{member.label} takes a write, although its site is not the primary")


def switch_sites(world: World) -> None:
    """Clients write to both sites all the time, and the new writer owes what either has acknowledged."""
    ensure_all(world)
    check_standby(world)
    old = world.cluster
    world.writer.write_now()
    world.insist("promote", at=other_site(world).members)
    swap_roles(world)
    check_refusal(world, old)
    wait_for_role(world, old, "standby")


def force_switch(world: World) -> None:
    """The standby is down during the writer's last writes. Those must stay on the old disks until they are exported."""
    ensure_all(world)
    old, new = world.cluster, other_site(world)
    copied = world.oracle.owed
    check_standby(world)
    world.stop(new.members)
    check(world)
    world.stop_all()
    acknowledged = world.oracle.owed
    world.start(new.members, cluster=new)
    with world.writer.pause:
        world.insist("promote", "--force", "--yes", at=new.members)
        world.oracle.go_back_to(copied)
        swap_roles(world)
        # The old site takes writes until it is fenced, so the manual keeps the clients away from it.
        world.standby = []
        first = new.members[0]
        view = world.wait(f"{first.label} serves", partial(world.oracle.read, first.label, first.client_port))
        world.oracle.go_back_to(acknowledged & view.writes)
    if view.revision <= max(write.revision for write in acknowledged):
        raise Violation(f"after a forced switch, the revision is only {view.revision}")
    world.start(old.members, cluster=old)
    wait_for_role(world, old, "fenced")
    world.standby = old.members
    check_refusal(world, old)
    check(world)
    rejoin(world, old, acknowledged - view.writes)


def exported_value(row: dict[str, str]) -> bytes:
    return row["value"].encode() if "value" in row else base64.b64decode(row["value_b64"])


def rejoin(world: World, fenced: Cluster, lost: frozenset[Write]) -> None:
    path = world.new_path("saved", "changes")
    world.insist("standby", "changes", f"--export={path}", at=fenced.members)
    exported = {row["key"]: exported_value(row) for row in map(json.loads, path.read_text().splitlines())}
    if missing := {write for write in lost if exported.get(write.key) != write.value}:
        raise Violation(f"the export of the fenced site lacks {describe(missing)}")
    if surplus := {write for write in world.oracle.owed if write.key in exported}:
        raise Violation(f"the export of the fenced site has {describe(surplus)}, which the writer has too")
    world.oracle.give_up(lost)
    world.insist("standby", "rejoin", "--yes", at=fenced.members)
    wait_for_role(world, fenced, "standby")
