"""What must hold for the clients' ledger. Nothing here asks a member."""

import bisect
import itertools
from collections.abc import Collection

from ledger import LEASED, Change, Ledger, State, Write, apply, check_same
from waiting import Violation
from watcher import Watcher


def check_one_store(writes: list[Write]) -> None:
    """Each write has a revision of its own, above those of all writes that were acknowledged before it was sent."""
    by_revision = sorted(writes, key=lambda write: write.change.revision)
    for one, other in itertools.pairwise(by_revision):
        if one.change.revision == other.change.revision:
            raise Violation(f"two writes have the same revision: {one} and {other}")
    by_time = sorted(writes, key=lambda write: write.acknowledged)
    highest = list(itertools.accumulate((write.change.revision for write in by_time), max))
    for write in writes:
        earlier = bisect.bisect_left(by_time, write.sent, key=lambda write: write.acknowledged)
        if earlier and highest[earlier - 1] > write.change.revision:
            raise Violation(f"the revision falls from {highest[earlier - 1]} to {write}")


def check_events(watcher: Watcher, writes: list[Write], ledger: Ledger) -> None:
    for mirror in watcher.mirrors:
        for write in writes:
            event = mirror.event(write.change.revision)
            if event and event != write.change:
                raise Violation(f"{watcher.name} has received {event} in the place of {write}")
    for event in watcher.mirrors[-1].events:
        if event.value in ledger.refused:
            raise Violation(f"{watcher.name} has received {event}, which was refused")


def last_changes(writes: list[Write]) -> State:
    """Includes deletions, and leaves out the keys that a lease may have deleted."""
    changes = sorted((write.change for write in writes), key=lambda change: change.revision)
    return {change.key: change for change in changes if not change.key.startswith(LEASED)}


def check_kept(state: State, kept: list[Write], uncertain: Collection[tuple[str, str | None]]) -> None:
    """Each key has its last acknowledged change, or a later one whose answer was lost."""
    for key, last in last_changes(kept).items():
        found = state.get(key)
        if found is None:
            is_right = last.value is None or (key, None) in uncertain
        else:
            is_right = found == last or (found.revision > last.revision and (key, found.value) in uncertain)
        if not is_right:
            raise Violation(f"the new writer begins with {found}, but {last} was acknowledged")


def check_export(exported: list[Change], lost: list[Write], uncertain: Collection[tuple[str, str | None]]) -> None:
    """The export has the last lost change of each key, and nothing that no client has written."""
    by_key = {change.key: change for change in exported}
    if len(by_key) != len(exported):
        raise Violation(f"the export has a key twice: {exported}")
    last = last_changes(lost)
    for key, change in last.items():
        if key not in by_key or by_key[key].revision < change.revision:
            raise Violation(f"{change} is lost, and the export has {by_key.get(key)}")
    acknowledged = {write.change for write in lost}
    for change in exported:
        has_expired = change.key.startswith(LEASED) and change.value is None
        if change not in acknowledged and (change.key, change.value) not in uncertain and not has_expired:
            raise Violation(f"the export has {change}, which is no lost write")


def check_export_is_whole(at_branch: State, exported: list[Change], at_end: State) -> None:
    check_same("the branch with the export", apply(at_branch, exported), "the fenced site", at_end)
