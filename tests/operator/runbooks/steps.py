"""The steps of a runbook. Each begins and ends with three running members.

A step must draw the same random numbers on etcd and on kvorum, so no draw may depend on how a member behaves.
"""

from collections.abc import Callable
from pathlib import Path
from random import Random

from waiting import Violation

from .host import Host, Scope
from .installation import Installation, SafetyCopy
from .refusals import NOT_EMPTY

Step = Callable[[Installation, Random], None]


def coin(random: Random) -> bool:
    return random.random() < 0.5


def any_scope(random: Random) -> Scope:
    return random.choice(list(Scope))


def some_hosts(site: Installation, random: Random) -> list[Host]:
    return random.sample(site.hosts, random.randint(1, len(site.hosts)))


def stop(hosts: list[Host], random: Random) -> None:
    for host in hosts:
        host.stop(kills=coin(random))


def wipe(site: Installation, random: Random) -> None:
    """Ends the cluster. The next one may have the same token, and thereby the same IDs."""
    stop(site.hosts, random)
    for host in site.hosts:
        host.delete(any_scope(random))
    site.writes = frozenset()
    site.token = random.choice([site.token, f"token-{random.getrandbits(32)}"])


def copy_all(site: Installation, random: Random) -> SafetyCopy:
    stop(site.hosts, random)
    return SafetyCopy({host: host.copy(any_scope(random)) for host in site.hosts}, site.writes)


def grow_from(site: Installation, first: Host) -> None:
    cluster = [first]
    for host in site.others(first):
        site.check(cluster)
        site.add(host, cluster)
        site.start([host])
        cluster.append(host)


def install(site: Installation, random: Random) -> None:
    """One founder may be late. An installer that finds a healthy cluster starts it as `existing`."""
    site.configure(site.hosts)
    last = random.choice(site.hosts)
    site.start(site.others(last))
    if coin(random):
        site.check(site.others(last))
        last.initial_state = random.choice(["new", "existing"])
    site.start([last])


def install_over_packages(site: Installation, random: Random) -> None:
    """Each machine has run as a cluster of one, as it does after the installation of a package."""
    for host in site.hosts:
        site.configure([host])
        site.start([host])
    for host in site.hosts:
        site.writes = frozenset()
        site.check([host])
    reset(site, random)


def migrate(site: Installation, random: Random) -> None:
    """The cluster begins as etcd, so its safety copy has etcd's files."""
    site.configure(site.hosts)
    site.start(site.hosts, as_etcd=True)
    site.check(site.hosts)
    take_safety_copy(site, random)


def restart(site: Installation, random: Random) -> None:
    hosts = some_hosts(site, random)
    stop(hosts, random)
    if len(hosts) == 1:
        site.check(site.others(hosts[0]))
    site.start(hosts)


def reinstall_with_copy(site: Installation, random: Random) -> None:
    hosts = some_hosts(site, random)
    stop(hosts, random)
    for host in hosts:
        copy = host.copy(any_scope(random))
        host.delete(any_scope(random))
        host.put_back(copy)
    site.start(hosts)


def take_safety_copy(site: Installation, random: Random) -> None:
    site.safety_copy = copy_all(site, random)
    site.start(site.hosts)


def roll_back(site: Installation, random: Random) -> None:
    """Returns to the safety copy, which may be from before any other steps."""
    if not site.safety_copy:
        take_safety_copy(site, random)
        site.check(site.hosts)
    assert site.safety_copy
    stop(site.hosts, random)
    for host, copy in site.safety_copy.copies.items():
        host.put_back(copy)
    site.writes = site.safety_copy.writes
    site.start(site.hosts)


def roll_back_one(site: Installation, random: Random) -> None:
    host = random.choice(site.hosts)
    stop([host], random)
    copy = host.copy(any_scope(random))
    site.start([host])
    site.check(site.hosts)

    stopped = random.choice([[host], site.hosts])
    stop(stopped, random)
    host.put_back(copy)
    site.start(stopped)


def empty_one(site: Installation, random: Random) -> None:
    """Nobody removes the member. etcd accepts it if the leader has forgotten how long its log was."""
    host = random.choice(site.hosts)
    others = site.others(host)
    stop([host], random)
    host.delete(any_scope(random))
    if coin(random):
        stop(others, random)
        site.start(others)
    site.check(others)
    host.initial_cluster = site.hosts
    host.initial_state = random.choice(["new", "existing"])
    site.start([host])


def remove_and_add(site: Installation, random: Random) -> None:
    host = random.choice(site.hosts)
    others = site.others(host)
    if coin(random):
        stop([host], random)
    site.remove(host, through=others[0])
    stop([host], random)
    site.check(others)
    site.add(host, others)

    # Only kvorum joins without the deletion.
    scope = random.choice([*Scope, None])
    if scope or not site.kvorum:
        host.delete(scope or Scope.MEMBER)
    site.start([host])


def reset(site: Installation, random: Random) -> None:
    wipe(site, random)
    install(site, random)


def restore(site: Installation, random: Random) -> None:
    """Restores all members, or one to which the others are then added."""
    snapshot = site.save_snapshot(random.choice(site.hosts))
    saved = site.writes
    site.check(site.hosts)
    wipe(site, random)

    cluster = random.choice([site.hosts, [random.choice(site.hosts)]])
    site.configure(cluster)
    uses_etcds_tool = coin(random)
    for host in cluster:
        random.choice([restore_in_place, restore_and_move])(site, host, snapshot, uses_etcds_tool)
    site.writes = saved
    site.start(cluster)
    if len(cluster) == 1:
        grow_from(site, cluster[0])


def restore_in_place(site: Installation, host: Host, snapshot: Path, uses_etcds_tool: bool) -> None:
    outcome = site.restore(host, snapshot, host.data_dir, uses_etcds_tool)
    if outcome.succeeded:
        return
    if not uses_etcds_tool or NOT_EMPTY not in outcome.stderr:
        raise Violation(f"the restore on {host.name} fails: {outcome.output}")
    site.note_difference("not-empty")
    restore_and_move(site, host, snapshot, uses_etcds_tool)


def restore_and_move(site: Installation, host: Host, snapshot: Path, uses_etcds_tool: bool) -> None:
    stage = host.home / "restored"
    outcome = site.restore(host, snapshot, stage, uses_etcds_tool)
    if not outcome.succeeded:
        raise Violation(f"the restore on {host.name} fails: {outcome.output}")
    host.data_dir.mkdir(mode=0o700, exist_ok=True)
    (stage / "member").rename(host.data_dir / "member")
    if remains := [entry.name for entry in stage.iterdir()]:
        raise Violation(f"`rmdir` fails, because the restore has left {remains} beside `member`")
    stage.rmdir()


def force(site: Installation, random: Random) -> None:
    survivor = random.choice(site.hosts)
    stop(site.others(survivor), random)
    # A killed etcd may not have noted that its last entries are committed, and the flag would drop them.
    survivor.stop()
    site.start([survivor], "--force-new-cluster")
    site.check([survivor])
    if coin(random):
        survivor.stop()
        site.start([survivor])
    for host in site.others(survivor):
        host.delete(any_scope(random))
    grow_from(site, survivor)


BEGINNINGS: list[Step] = [install, install_over_packages, migrate]
STEPS: list[Step] = [
    restart,
    reinstall_with_copy,
    take_safety_copy,
    roll_back,
    roll_back_one,
    empty_one,
    remove_and_add,
    reset,
    restore,
    force,
]
