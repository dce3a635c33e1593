"""A client that mirrors all keys with a list and a watch, at any member of either site."""

import time
from dataclasses import dataclass, field

from actors import Client
from gateway import ALL_KEYS, Json
from ledger import Change, Ledger, State, apply, era, record, state_of
from sites import Site
from waiting import NotYet, Violation


@dataclass
class Mirror:
    """A list, and the events after it. Each revision of a run has one event."""

    listed_at: int
    listed: State
    events: list[Change] = field(default_factory=list[Change])

    @property
    def revision(self) -> int:
        return self.listed_at + len(self.events)

    def event(self, revision: int) -> Change | None:
        return self.events[revision - self.listed_at - 1] if self.listed_at < revision <= self.revision else None

    def state(self, revision: int) -> State:
        return apply(self.listed, self.events[: revision - self.listed_at])


class Watcher(Client):
    def __init__(self, name: str, sites: list[Site], ledger: Ledger, seed: int) -> None:
        super().__init__(name, sites, ledger, seed)
        self.mirrors: list[Mirror] = []
        # The next list must be at least this new. `None` while the last mirror is valid.
        self._list_from: int | None = 1

    def act(self) -> None:
        self.move()
        if self._list_from is not None:
            answer = self.call("kv/range", ALL_KEYS)
            revision = int(answer["header"]["revision"])
            if revision < self._list_from:
                raise NotYet("this site is replaced")
            self.mirrors.append(Mirror(revision, state_of(answer)))
            self._list_from = None
        mirror = self.mirrors[-1]
        until = time.monotonic() + self.random.uniform(1.0, 10.0)
        for response in self.connection.watch(ALL_KEYS | {"start_revision": mirror.revision + 1}):
            self._receive(mirror, response)
            if response.get("canceled") or time.monotonic() > until or self.ledger.is_closed.is_set():
                return

    def _receive(self, mirror: Mirror, response: Json) -> None:
        member = f"{self.connection.address} of {self.site}"
        for event in response.get("events", []):
            change = record(event["kv"])
            if change.revision != mirror.revision + 1:
                raise Violation(f"after revision {mirror.revision}, {member} sends {change}")
            mirror.events.append(change)
        if compacted := int(response.get("compact_revision", 0)):
            if era(compacted) <= era(mirror.revision):
                raise Violation(f"without a forced switch, {member} ends a watch at {mirror.revision}: {response}")
            self._list_from = compacted
