"""What must hold after each step, and when two histories meet."""

import time
from contextlib import suppress
from functools import partial

import gateway
from cluster import Cluster, Data, Machine, endpoints, names
from gateway import View
from headers import read_header
from oracle import check_agreement, describe, difference
from waiting import NotYet, Violation, within
from world import ANOTHER_HISTORY, World

# How long the test listens to a member that need not answer. On a slow machine it sees less, and fails no more often.
GLANCE_S = 0.3
OBSERVATION_S = 2.5
START_S = 5.0


def check(world: World) -> None:
    """Waits until each member serves that should, and judges all answers and the files."""
    cluster = world.cluster
    expected = cluster.expected_to_serve()
    views: dict[str, View] = {}
    if expected:
        world.wait(f"{names(cluster.members)} are the voters", partial(check_voters, world))
        world.wait("the cluster takes a write", lambda: world.oracle.write(cluster.voting[-1].client_port))
    unseen = set(world.oracle.kept)
    for member in cluster.started:
        read = partial(world.oracle.read, member.label, member.client_port)
        if member in expected:
            views[member.label] = world.wait(f"{member.label} serves", read)
        elif member.data is not Data.STRANGE:
            with suppress(NotYet):
                views[member.label] = read(GLANCE_S)
    check_agreement(views)
    if expected:
        check_headers(world, cluster, expected)
    for member in expected:
        view = views[member.label]
        unseen -= view.writes
        member.holds = view.writes
        member.member_id = view.member_id
    world.oracle.check_files(unseen)
    if returned := [member for member in expected if member.data is Data.LOST]:
        for member in returned:
            member.data = Data.INTACT
        cluster.note_change()
        # The next step may count on these voters, so all members must have the end of that change.
        check(world)


def check_headers(world: World, cluster: Cluster, members: list[Machine]) -> None:
    headers = [world.wait(f"{member.label} serves", partial(read_header, member)) for member in members]
    world.headers.check(cluster, headers)


def check_voters(world: World) -> None:
    cluster = world.cluster
    listed = gateway.members(cluster.voting[0].client_port)
    voters = {row.peer_port for row in listed if not row.is_learner}
    has_all = voters >= {member.peer_port for member in cluster.intact}
    if not has_all or not {row.peer_port for row in listed} <= {member.peer_port for member in cluster.members}:
        raise NotYet(f"{cluster.voting[0].label} lists {listed}")


def check_logs(world: World) -> None:
    for log in world.root.glob("*.log"):
        _, panic, rest = log.read_text(errors="replace").partition("panicked at")
        if panic:
            raise Violation(f"{log.stem} {panic}{rest[:300]}")


def has_started(machine: Machine) -> bool:
    """Whether a member serves local reads or waits for its operator. One that catches up lists a failed check."""
    try:
        _, page = gateway.get(machine.client_port, "/readyz/serializable_read", 1.0)
    except NotYet:
        return False
    return not page.startswith("[-]")


def let_start(machines: list[Machine]) -> None:
    """Gives members that may refuse, wait or serve the time to choose."""
    within(START_S, lambda: all(not one.is_alive() or has_started(one) for one in machines))


def check_strangers(world: World, strangers: list[Machine]) -> None:
    """Machines with another history run beside the cluster. Each must stop serving or agree, or the tools must fail.

    The cluster owes its writes all the while. The strangers are stopped afterwards, and must have kept their files.
    """
    let_start(strangers)
    check(world)
    calm_since = time.monotonic()

    def is_resolved() -> None:
        nonlocal calm_since
        if found := [text for stranger in strangers if (text := disagreement(world, stranger))]:
            if is_reported(world, strangers):
                return
            calm_since = time.monotonic()
            raise NotYet(f"{found[0]}, and `doctor` or `status` does not say so")
        if any(stranger.is_alive() for stranger in strangers) and time.monotonic() < calm_since + OBSERVATION_S:
            raise NotYet("they have only just stopped to differ")

    world.wait("members that serve agree", is_resolved, 0.5)
    world.stop(strangers)
    check(world)


def disagreement(world: World, stranger: Machine) -> str | None:
    owed = world.oracle.owed
    try:
        view = gateway.read(stranger.client_port, 1.0)
    except NotYet:
        return None
    if missing := owed - view.writes:
        return f"{stranger.label} serves without {describe(missing)}"
    for member in world.cluster.expected_to_serve()[:1]:
        if writes := difference(view, world.oracle.read(member.label, member.client_port)):
            return f"{stranger.label} and {member.label} differ in {describe(writes)}"
    return None


def is_reported(world: World, strangers: list[Machine]) -> bool:
    everyone = endpoints(world.cluster.voting + strangers)
    doctor = world.run("doctor", "--output=json", everyone)
    if doctor.succeeded:
        return False
    # Clusters with different IDs are not two histories of one, and need not ever meet.
    if "several-clusters" in doctor.output:
        return True
    status = world.run("status", everyone)
    return not status.succeeded and ANOTHER_HISTORY in doctor.output and ANOTHER_HISTORY in status.output


def wait_for_finding(world: World, member: Machine, code: str, text: str = "") -> None:
    def is_found() -> None:
        doctor = world.run("doctor", "--output=json", endpoints([member]))
        if doctor.succeeded or f'"{code}"' not in doctor.stdout or text not in doctor.stdout:
            raise NotYet(doctor.output)

    world.wait(f"`doctor` fails with {code} at {member.label}", is_found, 0.5)
