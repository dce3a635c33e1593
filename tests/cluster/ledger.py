"""What the clients have been told. Times are Unix times, because `promote --force` names one."""

import itertools
import threading
from dataclasses import dataclass, field

from gateway import Json, decode
from waiting import Violation

# A forced switch adds at least this to the revision. A run makes far fewer writes.
JUMP = 1_000_000_000
# Keys with this prefix have leases, so they also vanish without a client's write.
LEASED = "leased/"


def era(revision: int) -> int:
    """A number that changes with each forced switch, and only then."""
    return revision // JUMP


@dataclass(frozen=True)
class Change:
    revision: int
    key: str
    # `None` for a deletion.
    value: str | None


State = dict[str, Change]


def record(row: Json) -> Change:
    return Change(int(row["mod_revision"]), decode(row["key"]), decode(row["value"]) if "value" in row else None)


def state_of(answer: Json) -> State:
    """The records in the answer to a range."""
    return {change.key: change for change in map(record, answer.get("kvs", []))}


def apply(state: State, changes: list[Change]) -> State:
    latest = state | {change.key: change for change in sorted(changes, key=lambda change: change.revision)}
    return {key: change for key, change in latest.items() if change.value is not None}


@dataclass(frozen=True)
class Write:
    """An acknowledged change."""

    change: Change
    site: str
    sent: float
    acknowledged: float


@dataclass(frozen=True)
class Hold:
    """The time in which a client could rely on having the lock."""

    token: int
    since: float
    until: float


@dataclass
class Ledger:
    """The clients' threads only append and add."""

    writes: list[Write] = field(default_factory=list[Write])
    holds: list[Hold] = field(default_factory=list[Hold])
    # The key and the value of each write that is under way, or whose result is unknown.
    uncertain: list[tuple[str, str | None]] = field(default_factory=list[tuple[str, str | None]])
    # The values of refused puts.
    refused: set[str] = field(default_factory=set[str])
    renewals: int = 0
    # The violations and exceptions in the clients' threads.
    failures: list[str] = field(default_factory=list[str])
    is_closed: threading.Event = field(default_factory=threading.Event)


def check_lock(holds: list[Hold]) -> None:
    """Holds follow each other in the order of their tokens. Only the two sides of a forced switch may overlap."""
    real = sorted((hold for hold in holds if hold.since < hold.until), key=lambda hold: hold.token)
    for one, other in itertools.pairwise(real):
        if era(one.token) == era(other.token) and other.since < one.until:
            raise Violation(f"the lock is held twice: {one} and {other}")


def check_same(one_name: str, one: State, other_name: str, other: State) -> None:
    for key in sorted(one.keys() | other.keys()):
        if one.get(key) != other.get(key):
            raise Violation(f"for {key}, {one_name} has {one.get(key)}, and {other_name} has {other.get(key)}")
