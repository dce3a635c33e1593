"""The account of acknowledged writes, and the judgement of answers and files.

A write is *owed* while the cluster must serve it, and *kept* while some disk must have it. Each acknowledged write begins
as both. Only the test's own acts end that: `go_back_to` for the first, and `release` or `give_up` for the second.
"""

import os
import threading
from collections.abc import Set as AbstractSet
from itertools import combinations, count
from pathlib import Path

import gateway
from disks import absent
from gateway import View, Write
from waiting import NotYet, Violation, eventually

VALUE_BYTES = 30


def describe(writes: AbstractSet[Write]) -> str:
    first = min(writes, key=lambda write: write.revision)
    return f"{len(writes)} writes, from {first.key} at revision {first.revision} on"


def difference(one: View, other: View) -> set[Write]:
    """The writes in which two answers differ, up to the last revision that both have."""
    shared = min(one.revision, other.revision)
    return {write for write in one.writes ^ other.writes if write.revision <= shared}


def check_agreement(views: dict[str, View]) -> None:
    for one, other in combinations(views, 2):
        if writes := difference(views[one], views[other]):
            raise Violation(f"{one} and {other} serve, and differ in {describe(writes)}")


class Oracle:
    def __init__(self, disks: Path) -> None:
        self._disks = disks
        self._numbers = count(1)
        self._lock = threading.Lock()
        self.owed: frozenset[Write] = frozenset()
        self.kept: frozenset[Write] = frozenset()

    def write(self, port: int, timeout_s: float = gateway.TIMEOUT_S, *, is_owed: bool = True) -> Write:
        """Writes a new key. The cluster does not owe a write that the test gives to another history."""
        # Without zeros, which the search in files skips.
        value = os.urandom(VALUE_BYTES).replace(b"\0", b"\1")
        write = gateway.put(port, f"key-{next(self._numbers)}", value, timeout_s)
        with self._lock:
            self.kept |= {write}
            if is_owed:
                self.owed |= {write}
        return write

    def read(self, name: str, port: int, timeout_s: float = gateway.TIMEOUT_S) -> View:
        """Reads from a member. One answer without an owed write is a violation, whatever follows."""
        owed = self.owed
        view = gateway.read(port, timeout_s)
        if missing := owed - view.writes:
            raise Violation(f"{name} serves revision {view.revision} without {describe(missing)}, all acknowledged")
        return view

    def go_back_to(self, writes: frozenset[Write]) -> None:
        """The operator goes on from a source with these writes. No write may be under way."""
        self.owed = writes

    def release(self, doomed: Path) -> None:
        """The test is about to destroy a directory. Writes that are only there need not be kept any longer."""
        # A running member may rename a file during a search, so the second one looks for what the first has missed.
        last_copies = absent(absent(self.kept, self._disks, doomed), self._disks, doomed)
        last_copies -= absent(last_copies, doomed)
        with self._lock:
            self.kept -= last_copies

    def give_up(self, exported: frozenset[Write]) -> None:
        """The operator has exported these writes, and lets kvorum replace the store that has them."""
        with self._lock:
            self.kept -= exported

    def check_files(self, writes: AbstractSet[Write]) -> None:
        def search() -> None:
            if missing := absent(writes, self._disks):
                raise NotYet(f"the last copy is destroyed of {describe(missing)}")

        eventually("each acknowledged write is on a disk", search)
