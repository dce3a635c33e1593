"""Collects what the clients' threads have seen, and checks each answer as soon as the history has reached it."""

import itertools
import threading
import traceback
from collections import Counter, defaultdict
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from history import Answer, History, Intent, check_fresh
from ledger import Change, Hold, check_lock
from processes import append
from waiting import Violation

# One fault can make all later answers wrong, so the run ends at this number.
VIOLATIONS_MAX = 20
VIOLATION_CHARS_MAX = 3000
HOLDS_KEPT = 100


@dataclass
class Tally:
    """What has happened since the previous sample."""

    counts: Counter[str] = field(default_factory=Counter[str])
    latencies_s: defaultdict[str, list[float]] = field(default_factory=lambda: defaultdict(list))
    violations: list[str] = field(default_factory=list[str])


class Referee:
    def __init__(self, journal: Path) -> None:
        # The highest revision in any answer so far.
        self.acknowledged = 1
        self._journal = journal
        self._lock = threading.RLock()
        self._history = History()
        self._waiting = defaultdict[int, list[tuple[str, Answer]]](list)
        self._holds: list[Hold] = []
        self._tally = Tally()
        self._violations = 0

    def note(self, text: str) -> None:
        append(self._journal, text)

    @contextmanager
    def judging(self, name: str) -> Generator[None]:
        """Records a violation and goes on, because the rest of a long run is still worth having."""
        try:
            yield
        except Violation as violation:
            self._fail(f"{name}: {violation}")
        except Exception:  # noqa: BLE001 - the run fails with it
            self._fail(f"{name}: {traceback.format_exc()}")

    def _fail(self, text: str) -> None:
        with self._lock:
            if not self.has_seen_enough():
                self._violations += 1
                self._tally.violations.append(text[:VIOLATION_CHARS_MAX])
                self.note(f"violation: {text[:200]}")

    def has_seen_enough(self) -> bool:
        return self._violations >= VIOLATIONS_MAX

    def count(self, name: str, number: int = 1) -> None:
        with self._lock:
            self._tally.counts[name] += number

    def time(self, kind: str, seconds: float) -> None:
        with self._lock:
            self._tally.counts[kind] += 1
            self._tally.latencies_s[kind].append(seconds)

    def take_tally(self) -> Tally:
        with self._lock:
            tally, self._tally = self._tally, Tally()
            return tally

    def announce(self, intent: Intent) -> None:
        with self._lock:
            self._history.announce(intent)

    def withdraw(self, intent: Intent) -> None:
        with self._lock:
            self._history.withdraw(intent)

    def acknowledge(self, revision: int, known: int, has_written: bool = False) -> None:
        """`known` is the value of `acknowledged` from before the request."""
        check_fresh(revision, known, has_written)
        with self._lock:
            self.acknowledged = max(self.acknowledged, revision)

    def submit(self, client: str, answer: Answer) -> None:
        with self._lock, self.judging(client):
            if answer.revision > self._history.revision:
                self._waiting[answer.revision].append((client, answer))
            else:
                self._history.check(answer)
                self.count("answers checked")

    def extend_history(self, events: list[Change]) -> None:
        with self._lock:
            for revision, changes in itertools.groupby(events, lambda event: event.revision):
                with self.judging("history"):
                    self._history.append(revision, list(changes))
                for client, answer in self._waiting.pop(revision, []):
                    self.submit(client, answer)

    def has_checked_all(self) -> bool:
        with self._lock:
            return not self._waiting

    def held(self, hold: Hold) -> None:
        with self._lock:
            holds = [*self._holds[-HOLDS_KEPT:], hold]
            check_lock(holds)
            self._holds = holds
            self.count("holds of the lock")
