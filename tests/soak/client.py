"""What all clients share: a paced thread, a connection that moves on after a failure, and checked reads and writes."""

import random
import threading
import time
import zlib
from collections.abc import Generator, Iterable, Mapping
from contextlib import contextmanager
from dataclasses import dataclass

from deployment import PRIMARY, Deployment
from gateway import Json
from history import Read, Written
from ledger import Change, State
from recording import Plan
from referee import Referee
from rpc import TIMEOUT_S, Channel, Failed, Message, below
from waiting import PATIENCE_S, NotYet, Violation

# Without a limit, the kills would drive all clients to the member that stays up.
CONNECTION_AGE_MAX_S = 20.0
BACKLOG_MAX_S = 15.0
PAGE_KEYS = 100


@dataclass(frozen=True)
class World:
    plan: Plan
    deployment: Deployment
    referee: Referee


def checksum(value: bytes) -> str:
    return f"{len(value)} bytes, CRC {zlib.crc32(value):08x}"


def change_of(record: Message) -> Change:
    """The record in the event of a deletion has the version 0."""
    return Change(record.mod_revision, record.key.decode(), checksum(record.value) if record.version else None)


def state_of(records: Iterable[Message]) -> State:
    return {change.key: change for change in map(change_of, records)}


class Client:
    """Repeats `act` in a thread, once in each `period_s`."""

    period_s = 1.0
    user = "app"
    members: tuple[int, ...] = PRIMARY
    timeout_s = TIMEOUT_S

    def __init__(self, world: World, number: int = 0) -> None:
        self.world = world
        self.referee = world.referee
        self.name = f"{type(self).__name__.lower()}-{number}"
        self.random = random.Random(f"{world.plan.seed} {self.name}")
        self.is_stopped = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.succeeded_at = time.monotonic()
        self.last_failure = "none"
        self._connections = number
        self._channel: Channel | None = None
        self._connected_at = 0.0

    def act(self) -> None:
        raise NotImplementedError

    def run(self) -> None:
        due = time.monotonic() + self.random.uniform(0, min(self.period_s, 1))
        while not self.is_stopped.wait(due - time.monotonic()):
            with self.referee.judging(self.name), self._tolerating_failure():
                self.act()
                self.succeeded_at = time.monotonic()
            # A client makes up for a short delay, so that the load is the same on a busy machine.
            due = max(due + self.period_s, time.monotonic() - BACKLOG_MAX_S)
        self.disconnect()

    def stop(self) -> None:
        self.is_stopped.set()

    def check_progress(self) -> None:
        if time.monotonic() - self.succeeded_at > self.period_s + PATIENCE_S:
            self.succeeded_at = time.monotonic()
            raise Violation(f"no success for {PATIENCE_S:.0f} s; last failure: {self.last_failure}")

    @contextmanager
    def _tolerating_failure(self) -> Generator[None]:
        try:
            yield
        except NotYet as failure:
            if self.is_stopped.is_set():
                return
            self.last_failure = str(failure)
            self.referee.count(f"failures: {failure.code if isinstance(failure, Failed) else 'other'}")
            self.referee.note(f"  {self.name}: {self.last_failure[:200]}")
            self.disconnect()
            self.is_stopped.wait(0.05)

    def next_address(self) -> str:
        self._connections += 1
        return self.world.deployment.client(self.members[self._connections % len(self.members)])

    def connect(self) -> Channel:
        """A new connection to the next member, without a login."""
        self.referee.count("connections")
        return Channel(self.world.deployment.root, self.next_address(), self.user)

    def channel(self) -> Channel:
        if not self._channel or time.monotonic() - self._connected_at > CONNECTION_AGE_MAX_S:
            self.disconnect()
            self._channel = self.connect()
            self._connected_at = time.monotonic()
            self._channel.log_in(self.timeout_s)
        return self._channel

    def disconnect(self) -> None:
        if self._channel:
            self._channel.close()
            self._channel = None

    @contextmanager
    def timed(self, kind: str) -> Generator[None]:
        began = time.monotonic()
        try:
            yield
        finally:
            self.referee.time(kind, time.monotonic() - began)

    def call(self, method: str, request: Json) -> Message:
        channel = self.channel()
        with self.timed("requests"):
            return channel.call(method, request, self.timeout_s)

    def read(self, name: str) -> Read:
        """Reads a key, or in pages a prefix that ends with a slash."""
        request: Json = below(name) | {"limit": PAGE_KEYS} if name.endswith("/") else {"key": name.encode()}
        known = self.referee.acknowledged
        page = self.call("KV.Range", request)
        read = Read(page.header.revision, name, state_of(page.kvs))
        self.referee.acknowledge(read.revision, known)

        while page.more:
            page = self.call("KV.Range", request | {"key": page.kvs[-1].key + b"\0", "revision": read.revision})
            read.found.update(state_of(page.kvs))
        self.referee.submit(self.name, read)
        return read

    def revision_of(self, key: str) -> int:
        """The key's modification revision, or 0 if it does not exist."""
        record = self.read(key).found.get(key)
        return record.revision if record else 0

    def write(self, values: Mapping[str, bytes | None], compared: dict[str, int], lease: int = 0) -> bool:
        """Puts and deletes keys if the compared ones have these modification revisions, and returns whether they had."""
        request = {
            "compare": [{"key": key.encode(), "target": "MOD", "mod_revision": at} for key, at in compared.items()],
            "success": [operation(key, value, lease) for key, value in values.items()],
            "failure": [{"request_range": {"key": key.encode()}} for key in compared],
        }
        intent = {key: None if value is None else checksum(value) for key, value in values.items()}
        self.referee.announce(intent)
        known = self.referee.acknowledged
        answer = self.call("KV.Txn", request)
        self.referee.acknowledge(answer.header.revision, known, has_written=answer.succeeded)

        if answer.succeeded:
            self.referee.submit(self.name, Written(answer.header.revision, intent, compared))
        else:
            self.referee.withdraw(intent)
            self._check_conflict(answer, compared)
        return answer.succeeded

    def _check_conflict(self, answer: Message, compared: dict[str, int]) -> None:
        actual: dict[str, int] = {}
        for key, response in zip(compared, answer.responses, strict=True):
            found = state_of(response.response_range.kvs)
            self.referee.submit(self.name, Read(answer.header.revision, key, found))
            actual[key] = found[key].revision if found else 0
        if actual == compared:
            raise Violation(f"the comparison with {compared} is true, and has failed at {answer.header.revision}")
        self.referee.count("conflicts")


def operation(key: str, value: bytes | None, lease: int) -> Json:
    if value is None:
        return {"request_delete_range": {"key": key.encode()}}
    return {"request_put": {"key": key.encode(), "value": value, "lease": lease}}
