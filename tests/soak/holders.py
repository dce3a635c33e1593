"""Well-behaved holders of leases and locks. They renew in time, so each loss of a lease is a violation."""

import time
from collections.abc import Generator
from contextlib import closing, contextmanager

from client import Client, World
from history import UNANNOUNCED
from ledger import Hold
from rpc import Failed, below
from waiting import PATIENCE_S, Violation, eventually

LOCK = f"{UNANNOUNCED}lock"


class Renewer(Client):
    """Renews the leases of other clients on a connection of its own, so that their tokens can expire while they wait."""

    period_s = 1.0
    timeout_s = 3.0

    def __init__(self, world: World, number: int) -> None:
        super().__init__(world, number)
        self.leases: set[int] = set()

    def act(self) -> None:
        with closing(self.channel().stream("Lease.LeaseKeepAlive", self.timeout_s)) as stream:
            for lease in self.leases.copy():
                with self.timed("renewals"):
                    stream.send({"ID": lease})
                    answer = next(stream)
                # The holder may have given up the lease meanwhile.
                if answer.TTL <= 0 and lease in self.leases:
                    self.leases.discard(lease)
                    silence_s = time.monotonic() - self.succeeded_at
                    raise Violation(f"lease {lease:x} is lost, {silence_s:.1f} s after the last round of renewals")


class Holder(Client):
    period_s = 2.0

    def __init__(self, world: World, number: int, renewer: Renewer) -> None:
        super().__init__(world, number)
        self.renewer = renewer

    def grant(self) -> int:
        lease = self.call("Lease.LeaseGrant", {"TTL": self.world.plan.lease_ttl_s}).ID
        self.renewer.leases.add(lease)
        self.referee.count("leases")
        return lease


class Keeper(Holder):
    """Keeps one lease for the whole run. It never announces a deletion, so the history notices if its key vanishes."""

    _lease = 0

    def act(self) -> None:
        self._lease = self._lease or self.grant()
        self.write({f"app/services/{self.name}": self.random.randbytes(100)}, {}, self._lease)


class Locker(Holder):
    """Waits for the lock, writes under its protection, and unlocks it."""

    def act(self) -> None:
        with self._lease() as lease:
            key = self.channel().call("Lock.Lock", {"name": LOCK.encode(), "lease": lease}, PATIENCE_S).key.decode()
            since = time.time()
            # The token may have expired during the wait.
            self.channel().log_in()

            queue = self.call("KV.Range", below(f"{LOCK}/")).kvs
            oldest = min(queue, key=lambda record: record.create_revision, default=None)
            if not oldest or oldest.key.decode() != key:
                raise Violation(f"{key} has got the lock, and is not the oldest of {queue}")
            if not self.write({"app/protected": self.random.randbytes(100)}, {key: oldest.mod_revision}):
                raise Violation(f"{key} has lost the lock while its lease was renewed")

            self.is_stopped.wait(self.random.uniform(0, 0.3))
            self.referee.held(Hold(oldest.create_revision, since, time.time()))
            self.call("Lock.Unlock", {"key": key.encode()})

    @contextmanager
    def _lease(self) -> Generator[int]:
        """Each attempt has its own lease, and so its own key, which no late request of an earlier attempt can touch."""
        lease = self.grant()
        try:
            yield lease
        finally:
            self.renewer.leases.discard(lease)
            eventually(f"lease {lease:x} is revoked", lambda: self._revoke(lease))

    def _revoke(self, lease: int) -> None:
        try:
            self.call("Lease.LeaseRevoke", {"ID": lease})
        except Failed as failure:
            # An earlier attempt may have been applied.
            if failure.code != "NOT_FOUND":
                self.disconnect()
                raise
