"""The recent changes of the store, and the rules that answers and events must keep. Nothing here asks a member.

One watcher of all keys supplies the history. It is not trusted: it must have each revision, each acknowledged write,
and no change that no client has sent. Answers are checked during the run, so a run of days needs no more memory.
"""

from collections import Counter
from dataclasses import dataclass

from ledger import Change, State, check_same
from waiting import Violation

# The changes of several minutes, which is longer than any request or the members' own history lasts.
REVISIONS_KEPT = 10_000
# Keys with this prefix change without an announcement: by locks, by expiry, and by other processes.
UNANNOUNCED = "app/unannounced/"

# The checksum of the new value for each key, or `None` for a deletion.
Intent = dict[str, str | None]


@dataclass(frozen=True)
class Read:
    """The records of a key, or of a prefix that ends with a slash."""

    revision: int
    name: str
    found: State


@dataclass(frozen=True)
class Written:
    """An acknowledged transaction, and the modification revisions that it has compared."""

    revision: int
    intent: Intent
    compared: dict[str, int]


@dataclass(frozen=True)
class Watched:
    """The events that a watcher has received behind the revision `after`, up to `revision`."""

    revision: int
    after: int
    prefix: str
    events: list[Change]


Answer = Read | Written | Watched


def check_fresh(revision: int, known: int, has_written: bool) -> None:
    """`known` is the highest revision that any client had received before the request was sent."""
    if revision < known or (has_written and revision == known):
        raise Violation(f"an answer has revision {revision}, but {known} was acknowledged before its request")


class History:
    def __init__(self) -> None:
        self.revision = 1
        self._state: State = {}
        self._changes: dict[int, list[Change]] = {}
        # The records that each revision has replaced.
        self._replaced: dict[int, dict[str, Change | None]] = {}
        self._announced = Counter[tuple[str, str | None]]()

    def announce(self, intent: Intent) -> None:
        """A client is about to send these changes. Each may take effect once, at any later time."""
        self._announced.update(intent.items())

    def withdraw(self, intent: Intent) -> None:
        """These changes can no longer take effect, because they have been applied or refused."""
        for change in intent.items():
            if change not in self._announced:
                raise Violation(f"the history has {change}, which was never sent, was refused, or is applied twice")
            self._announced[change] -= 1
            if not self._announced[change]:
                del self._announced[change]

    def append(self, revision: int, changes: list[Change]) -> None:
        if revision != self.revision + 1:
            raise Violation(f"the watcher of all keys has received revision {revision} after {self.revision}")
        self.revision = revision
        self._changes[revision] = changes
        self._replaced[revision] = {change.key: self._state.pop(change.key, None) for change in changes}
        self._state |= {change.key: change for change in changes if change.value is not None}

        self._changes.pop(revision - REVISIONS_KEPT, None)
        self._replaced.pop(revision - REVISIONS_KEPT, None)
        self.withdraw({change.key: change.value for change in changes if not change.key.startswith(UNANNOUNCED)})

    def check(self, answer: Answer) -> None:
        """The history must have reached the answer's revision."""
        match answer:
            case Read(revision, name, found):
                check_same(f"a read at revision {revision}", found, "the history", self._read(name, revision))
            case Written():
                self._check_write(answer)
            case Watched():
                self._check_events(answer)

    def _check_write(self, write: Written) -> None:
        changes = self._changes[write.revision]
        if {change.key: change.value for change in changes} != write.intent:
            raise Violation(f"the history has {changes} in the place of {write}")
        for key, expected in write.compared.items():
            record = self._record(key, write.revision - 1)
            if (record.revision if record else 0) != expected:
                raise Violation(f"the comparison has succeeded on {record} in {write}")

    def _check_events(self, watched: Watched) -> None:
        revisions = range(watched.after + 1, watched.revision + 1)
        expected = [change for at in revisions for change in self._changes[at] if change.key.startswith(watched.prefix)]
        if watched.events != expected:
            raise Violation(f"after revision {watched.after}, the events are {watched.events} instead of {expected}")

    def _record(self, key: str, revision: int) -> Change | None:
        for later in range(revision + 1, self.revision + 1):
            if key in self._replaced[later]:
                return self._replaced[later][key]
        return self._state.get(key)

    def _read(self, name: str, revision: int) -> State:
        if not name.endswith("/"):
            record = self._record(name, revision)
            return {name: record} if record else {}

        records: dict[str, Change | None] = dict(self._state)
        for later in range(self.revision, revision, -1):
            records |= self._replaced[later]
        return {key: record for key, record in records.items() if record and key.startswith(name)}
