"""The table of steps, and one run of them."""

import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

import clones
import disasters
import membership
import moving
import recovery
import regions
import site_recovery
import volumes
from checks import check, check_logs
from cluster import Kind
from processes import append
from sentry import never_empty
from world import World

Act = Callable[[World], None]

# The steps outside `disasters` that start members on empty directories.
EMPTY_STARTS = (membership.replace, volumes.empty_directory, volumes.mount_late)


@dataclass(frozen=True)
class Step:
    act: Act
    weight: float
    is_possible: bool = True


def table(world: World) -> list[Step]:
    cluster = world.cluster
    kind = cluster.kind
    size = len(cluster.members)
    is_etcd = kind is Kind.ETCD
    is_kvorum = not is_etcd
    has_majority = len(cluster.intact) >= cluster.majority
    can_set_aside = kind is Kind.DISCOVER and not world.is_0_3
    can_recover = not kind.has_etcd_flags and not world.is_0_3
    recoveries = [
        Step(recovery.restore_directory, 2 if has_majority else 8, bool(recovery.readable_members(cluster))),
        Step(recovery.found_from_set_aside, 1 if has_majority else 8, can_set_aside and bool(cluster.intact)),
        Step(recovery.restore_snapshot, 2, has_majority or bool(world.snapshots)),
        Step(recovery.force_new_cluster, 4, kind.has_etcd_flags and bool(cluster.intact)),
        Step(recovery.reinstall, 5 if kind is Kind.DISCOVER and size == 1 else 0.5),
    ]
    if not has_majority:
        return recoveries
    # These keep the history and the addresses, so a standby can go on.
    routine = [
        Step(membership.stop, 5, bool(cluster.started)),
        Step(membership.kill, 5, bool(cluster.started)),
        Step(membership.start, 20, cluster.voting != cluster.intact),
        Step(membership.restart_all, 5),
        Step(membership.replace, 3 if cluster.intact == cluster.members else 12, size >= 3),
        Step(clones.force_clone, 2, is_kvorum and size > 1),
        Step(clones.restore_clone, 2, is_kvorum),
        Step(clones.clone_with_backup_location, 2, cluster.backup is not None),
    ]
    if standby := world.other_site:
        return [
            *routine,
            Step(regions.switch_sites, 15),
            Step(regions.force_switch, 7),
            Step(regions.restart_standby, 5),
            Step(regions.lose_disk_of_standby, 8, not standby.kind.has_etcd_flags),
            Step(regions.delete_standby, 15),
            Step(clones.clone_primary, 3),
            Step(clones.clone_standby, 4),
            Step(clones.clone_both_sites, 5),
            Step(site_recovery.restore_primary, 7),
            Step(site_recovery.force_primary, 7, size >= 3),
            Step(site_recovery.force_standby, 7, len(standby.members) > 1),
            Step(site_recovery.replace_standby, 3),
            Step(site_recovery.restore_from_standby, 4, bool(recovery.readable_members(standby))),
        ]
    return [
        *recoveries,
        *routine,
        Step(membership.change_address, 8 if is_etcd else 3),
        Step(membership.start_former_member, 2, is_kvorum and bool(membership.former_members(world))),
        Step(membership.switch_to_discover, 1, kind is Kind.LISTED),
        Step(volumes.resize, 25 if size == 1 else 5),
        Step(volumes.copy_disks, 5),
        Step(volumes.roll_back_one, 10, is_kvorum and size > 1 and bool(volumes.copies_of_a_member(world))),
        Step(volumes.roll_back_majority, 6, is_kvorum and bool(volumes.copies_of_all_members(world))),
        Step(volumes.empty_directory, 5 if size > 1 else 1, is_kvorum),
        Step(volumes.mount_late, 4, kind is Kind.DISCOVER or (is_kvorum and size > 1)),
        Step(volumes.change_directories, 4),
        Step(recovery.force_old_disk, 6, bool(volumes.copies_of_all_members(world))),
        Step(recovery.save_snapshot, 3),
        Step(recovery.restore_backup, 4, cluster.backup is not None),
        Step(recovery.restore_unfinished_directory, 2, kind is Kind.DISCOVER and size >= 3),
        Step(disasters.recover_lost_disk, 3, can_recover),
        Step(disasters.recover_damaged_log, 3, can_recover and bool(disasters.undamaged_members(world))),
        Step(disasters.recover_lost_majority, 4, can_recover),
        Step(disasters.recover_all_disks, 3, can_recover),
        Step(disasters.recover_earlier_time, 4, can_recover),
        Step(moving.swap, 20, is_etcd),
        Step(moving.swap_with_pending_removal, 4, is_etcd and size == 3),
        Step(moving.swap_with_sick_member, 4, is_etcd and size == 3),
        Step(moving.swap_with_mounted_log, 2, is_etcd),
        Step(moving.follow_and_promote, 10, is_etcd),
        Step(moving.unswap, 15, cluster.before_swap is not None),
        Step(moving.unswap_without_etcd_files, 2, kind is Kind.ETCD_FLAGS),
        Step(moving.start_etcd_by_mistake, 3, kind is Kind.ETCD_FLAGS),
        Step(moving.go_back_to_etcd, 3 if kind is Kind.ETCD_FLAGS else 0.5, is_kvorum),
        Step(regions.begin_standby, 6, is_kvorum and not world.is_0_3),
    ]


def choose(world: World, favored: str | None, skipped: str | None) -> Step:
    possible = [step for step in table(world) if step.is_possible]
    if skipped:
        possible = [step for step in possible if not re.search(skipped, step.act.__name__)]
    weights = [step.weight * (20 if favored and re.search(favored, step.act.__name__) else 1) for step in possible]
    return world.random.choices(possible, weights)[0]


def random_steps(world: World, steps: int, favored: str | None, skipped: str | None) -> Iterator[Act]:
    for _ in range(steps):
        yield choose(world, favored, skipped).act
    # A run does not end with a lost majority, because only a cluster that serves shows what it has kept.
    while len(world.cluster.intact) < world.cluster.majority:
        yield choose(world, favored, skipped).act


def play(world: World, acts: Iterable[Act]) -> None:
    """Raises `Violation` at the first one."""
    journal = world.root / "steps.log"
    membership.found(world)
    check(world)
    for number, act in enumerate(acts, 1):
        append(journal, f"step {number}: {act.__name__}")
        # Other members may bootstrap if they see no evidence of their cluster.
        must_wait = act in EMPTY_STARTS and world.cluster.kind is Kind.DISCOVER
        with never_empty(world.cluster.members if must_wait else []):
            act(world)
            check(world)
        regions.check_standby(world)
        check_logs(world)
        assert world.writer.is_alive()
    append(journal, "at the end, all members serve after a restart")
    membership.restart_all(world)
    check(world)
    membership.ensure_all(world)
    check_logs(world)
