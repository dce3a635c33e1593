"""Writers and holders of leases and locks. Nobody tells them of a switch: after a failure they try another member."""

import itertools
import random
import threading
import time
import traceback
from contextlib import suppress

from gateway import Connection, Json, Refused, encode
from ledger import LEASED, Change, Hold, Ledger, Write, era
from sites import Site
from waiting import NotYet, Violation

TIMEOUT_S = 1.5
PAUSE_S = 0.05
KEYS = 40
TTL_S = 5
RENEWAL_S = 0.25
LOCK = f"{LEASED}lock"


class Client:
    """Repeats `act` in a thread until the ledger is closed."""

    def __init__(self, name: str, sites: list[Site], ledger: Ledger, seed: int) -> None:
        self.name = name
        self.ledger = ledger
        self.random = random.Random(f"{seed} {name}")
        self._members = [(site.name, Connection(site.client(n), TIMEOUT_S)) for site in sites for n in range(site.size)]
        self.site, self.connection = self._members[0]
        self._numbers = itertools.count(1)
        # Held while a write is under way.
        self.writing = threading.Lock()
        self.thread = threading.Thread(target=self._run, daemon=True)

    def act(self) -> None:
        raise NotImplementedError

    def _run(self) -> None:
        try:
            while not self.ledger.is_closed.wait(self.random.uniform(0, 2 * PAUSE_S)):
                with suppress(NotYet):
                    self.act()
        except Violation as violation:
            self.ledger.failures.append(f"{self.name}: {violation}")
        except Exception:  # noqa: BLE001 - the run fails with it
            self.ledger.failures.append(traceback.format_exc())

    def move(self) -> None:
        self.site, self.connection = self.random.choice(self._members)

    def call(self, method: str, request: Json) -> Json:
        try:
            return self.connection.call(method, request)
        except NotYet:
            self.move()
            raise

    def new_value(self) -> str:
        return f"{self.name}-{next(self._numbers)}"

    def write(self, key: str, value: str | None, lease: int = 0, condition: Json | None = None) -> Write | None:
        """Puts or deletes a key. Returns `None` if that has changed nothing."""
        with self.writing:
            return self._write(key, value, lease, condition)

    def _write(self, key: str, value: str | None, lease: int, condition: Json | None) -> Write | None:
        if value is None:
            operation = {"request_delete_range": {"key": encode(key)}}
        else:
            operation = {"request_put": {"key": encode(key), "value": encode(value), "lease": lease}}
        compare = [{"key": encode(key)} | condition] if condition else []
        self.ledger.uncertain.append((key, value))
        sent = time.time()
        try:
            answer = self.call("kv/txn", {"compare": compare, "success": [operation]})
        except Refused:
            self.ledger.uncertain.remove((key, value))
            if value:
                self.ledger.refused.add(value)
            raise
        write = None
        if answer.get("succeeded") and (value or answer["responses"][0]["response_delete_range"].get("deleted")):
            write = Write(Change(int(answer["header"]["revision"]), key, value), self.site, sent, time.time())
            self.ledger.writes.append(write)
        self.ledger.uncertain.remove((key, value))
        return write


class Writer(Client):
    """Stays with its member while that takes writes, so it goes on at a site that is cut off."""

    def act(self) -> None:
        key = f"{self.name}/{self.random.randrange(KEYS)}"
        self.write(key, None if self.random.random() < 0.25 else self.new_value())


class Roamer(Writer):
    """Tries both sites all the time, so it finds out if both take writes."""

    def act(self) -> None:
        self.move()
        super().act()


class Lease:
    """A lease that must last until `safe_until`. The sites of a forced switch do not see each other's renewals."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self.safe_until = time.time() + TTL_S
        answer = client.call("lease/grant", {"TTL": TTL_S})
        self.id = int(answer["ID"])
        self.era = era(int(answer["header"]["revision"]))

    def renew(self) -> bool:
        """Returns whether it is worth trying again."""
        sent = time.time()
        try:
            answer = self._client.call("lease/keepalive", {"ID": self.id})
        except NotYet:
            return True
        if era(int(answer["header"]["revision"])) != self.era:
            return False
        if int(answer.get("TTL", 0)) > 0:
            self.safe_until = sent + TTL_S
            self._client.ledger.renewals += 1
            return True
        if (left := self.safe_until - time.time()) > 0:
            member = f"{self._client.connection.address} of {self._client.site}"
            raise Violation(f"{member} says that lease {self.id:x} is gone, {left:.2f} s before its time: {answer}")
        return False

    def keep(self, seconds: float) -> None:
        until = time.time() + seconds
        while time.time() < until and self.renew() and not self._client.ledger.is_closed.wait(RENEWAL_S):
            pass


class Keeper(Client):
    """Keeps one lease for as long as it can."""

    def act(self) -> None:
        lease = Lease(self)
        self.write(f"{LEASED}{self.name}", self.new_value(), lease.id)
        lease.keep(float("inf"))


class Locker(Client):
    """Takes turns with others in holding a lock. The revision of the lock's key is the fencing token."""

    def act(self) -> None:
        lease = Lease(self)
        value = self.new_value()
        is_free = {"target": "CREATE", "create_revision": 0}
        while not (taken := self.write(LOCK, value, lease.id, is_free)):
            if self.ledger.is_closed.wait(RENEWAL_S) or not lease.renew():
                return
        if era(taken.change.revision) == lease.era:
            lease.keep(self.random.uniform(0.1, 2.0))
            self.ledger.holds.append(
                Hold(taken.change.revision, taken.acknowledged, min(time.time(), lease.safe_until))
            )
        for _ in range(10):
            with suppress(NotYet):
                self.write(LOCK, None, condition={"target": "VALUE", "value": encode(value)})
                break
        # The other holder's turn.
        self.ledger.is_closed.wait(RENEWAL_S)
