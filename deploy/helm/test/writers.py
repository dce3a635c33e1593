"""Clients that write through the Service all the time, and check afterwards that no acknowledged write is lost."""

import itertools
import random
import ssl
import threading
import time
from collections.abc import Generator
from contextlib import closing, contextmanager, suppress

from common import Json, background, expect, until
from gateway import Connection, decode, encode, prefix_range
from release import NAME, Release
from waiting import NotYet

WRITERS = 3
INTERVAL_SECONDS = 0.05
# After this time a writer gives its connection up, and the Service chooses a member again.
REQUEST_SECONDS = 1
PAUSE_SECONDS_MAX = 3


class Writers:
    def __init__(self, release: Release, tls: ssl.SSLContext | None = None, login: Json | None = None) -> None:
        self.release, self.tls, self.login = release, tls, login
        # The revision of each acknowledged key. A key is written once, also if its outcome is unknown.
        self.acknowledged: dict[str, int] = {}
        self._numbers = itertools.count()
        self._clusters: set[str] = set()

    @contextmanager
    def during(self, step: str, may_pause: bool = False) -> Generator[None]:
        """Writes before, during and after the block. The pause is the longest that any one writer has seen."""
        started = time.monotonic()
        stop = threading.Event()
        moments: list[list[float]] = [[] for _ in range(WRITERS)]
        threads = [background(lambda own=own: self._write(own, stop)) for own in moments]
        try:
            until("all writers write", lambda: all(moments))
            yield
            ended = time.monotonic()
            until("all writers write again", lambda: all(own[-1] > ended for own in moments))
        finally:
            stop.set()
        for thread in threads:
            thread.join()
        self.verify()
        pause = max(later - earlier for own in moments for earlier, later in itertools.pairwise(own))
        count, seconds = sum(map(len, moments)), time.monotonic() - started
        print(f"    {self.release.namespace}: {step}: {count} writes in {seconds:.0f} s, longest pause {pause:.2f} s")
        expect(len(self._clusters) == 1, f"{step}: writes went to the clusters {self._clusters}")
        if pause > PAUSE_SECONDS_MAX and not may_pause:
            self.release.long_pauses.append(step)

    def verify(self) -> None:
        """Every ready member has every acknowledged write, with its value and revision."""
        backends = until("the Service has members", lambda: self.release.network.backends(self.release.namespace, NAME))
        for backend in backends:
            stored = until(f"{backend} answers a read", lambda backend=backend: self._read(backend))
            found = {decode(kv["key"]): int(kv["mod_revision"]) for kv in stored["kvs"] if kv["key"] == kv["value"]}
            lost = [key for key, revision in self.acknowledged.items() if found.get(key) != revision]
            expect(not lost, f"{backend} lacks {len(lost)} acknowledged writes, such as {lost[:5]}")

    def expect_new_cluster(self) -> None:
        """The data has moved to another cluster, on purpose."""
        self._clusters.clear()

    def _read(self, backend: tuple[str, int]) -> Json | None:
        with suppress(NotYet), self._connected(backend, 10) as connection:
            return connection.call("kv/range", prefix_range("app/"))

    def _write(self, moments: list[float], stop: threading.Event) -> None:
        while not stop.wait(INTERVAL_SECONDS):
            if not (backends := self.release.network.backends(self.release.namespace, NAME)):
                continue
            with suppress(NotYet), self._connected(random.choice(backends), REQUEST_SECONDS) as connection:
                while not stop.wait(INTERVAL_SECONDS):
                    key = f"app/{next(self._numbers)}"
                    answer = connection.call("kv/put", {"key": encode(key), "value": encode(key)})
                    self.acknowledged[key] = int(answer["header"]["revision"])
                    self._clusters.add(answer["header"]["cluster_id"])
                    moments.append(time.monotonic())

    @contextmanager
    def _connected(self, backend: tuple[str, int], seconds: float) -> Generator[Connection]:
        host, port = backend
        with closing(Connection(f"{host}:{port}", seconds, tls=self.tls)) as connection:
            if self.login:
                connection.log_in(self.login)
            yield connection
