"""Well-behaved watchers. Each must get exactly the events of its prefix, across kills and reconnections."""

import math
import time
from contextlib import closing

from client import Client, World, change_of
from history import Watched
from ledger import Change
from rpc import Stream, below
from waiting import NotYet, Violation
from writers import HOT, PODS


class Watcher(Client):
    """Watches for `stay_s` in each period, and resumes at the next member from the revision that it has reached.

    Only an event or a failure ends a stay, so a watch that falls silent is noticed as a lack of progress.
    """

    prefix = HOT
    period_s = 0.2
    stay_s = 10.0

    def __init__(self, world: World, number: int = 0) -> None:
        super().__init__(world, number)
        self.revision = 1
        self._stream: Stream | None = None

    def act(self) -> None:
        until = time.monotonic() + self.stay_s
        # On a busy machine, the login alone can outlast the stay. A watcher that left then would fall behind for good.
        known = self.referee.acknowledged
        self._stream = self.channel().stream("Watch.Watch")
        with closing(self._stream) as stream:
            stream.send({"create_request": below(self.prefix) | {"start_revision": self.revision + 1, "prev_kv": True}})
            while (time.monotonic() < until or self.revision <= known) and not self.is_stopped.is_set():
                self._receive(stream)
        self.disconnect()

    def stop(self) -> None:
        super().stop()
        if self._stream:
            self._stream.close()

    def _receive(self, stream: Stream) -> None:
        response = next(stream)
        if response.compact_revision:
            lost, self.revision = self.revision + 1, response.compact_revision
            raise Violation(f"the events from revision {lost} to {self.revision} were compacted before they arrived")
        if response.canceled:
            raise NotYet(response.cancel_reason)

        if events := [change_of(event.kv) for event in response.events]:
            self.submit(events)
            self.revision = events[-1].revision
            self.succeeded_at = time.monotonic()
            self.referee.count("events", len(events))

    def submit(self, events: list[Change]) -> None:
        self.referee.submit(self.name, Watched(events[-1].revision, self.revision, self.prefix, events))


class Latecomer(Watcher):
    """Stays away until its events have left the members' buffers, so that they come from the store."""

    prefix = "app/"
    period_s = 7.0
    stay_s = 3.0


class Informer(Watcher):
    """Lists and watches as Kubernetes does. It resumes from its last event, so that no list can hide a lost one."""

    prefix = PODS
    user = "kubernetes"

    def act(self) -> None:
        self.read(self.prefix)
        super().act()


class Historian(Watcher):
    """Supplies the history, from one stream that outlives many certificates."""

    prefix = ""
    user = "root"
    members = (0,)
    stay_s = math.inf

    def submit(self, events: list[Change]) -> None:
        self.referee.extend_history(events)
