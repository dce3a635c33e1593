"""The cures of docs/reference/quota.md, followed to their end. The keys are small, so their deletion doubles the store."""

import contextlib
import json
import math
import os
from functools import partial

from gateway import Connection, call, encode, get, metrics
from store import FILL_PATIENCE_S, Application, Plan, Store, expect
from waiting import NotYet, eventually, until

PREFIX = "/apps/sessions/"
KEYS_PER_TXN = 1000
LEASE = 7
MIB = 1 << 20
# The culprit is deleted in portions, or its lease is revoked; or it is deleted at once, after it has filled a store without a soft quota.
CURES = ("delete", "lease", "full")


class BulkStore(Store):
    """One member for millions of keys. If it `is_patient`, its requests wait for as long as their deletion at once takes."""

    def __init__(self, plan: Plan, quota_bytes: int, is_patient: bool) -> None:
        super().__init__(plan, quota_bytes, size=1)
        self.timeouts = [f"--request-timeout={FILL_PATIENCE_S}s"] if is_patient else []

    def command(self, n: int) -> list[str]:
        return [*super().command(n), f"--max-txn-ops={KEYS_PER_TXN}", *self.timeouts]

    def do(self, *words: str) -> str:
        outcome = self.kvorum(*words, f"--timeout={FILL_PATIENCE_S}s")
        expect(outcome.succeeded, f"`kvorum {' '.join(words)}` has failed: {outcome.output}")
        return outcome.stdout

    def size_bytes(self) -> float:
        return metrics(self.client_ports[0])["etcd_mvcc_db_total_size_in_use_in_bytes"]

    def put(self, key: str) -> None:
        call(self.client(0), "kv/put", {"key": encode(key), "value": encode(os.urandom(1500))}, FILL_PATIENCE_S)

    def fill(self, lease: int = 0) -> None:
        """Adds keys until they are refused for space."""
        with contextlib.closing(Connection(self.client(0), FILL_PATIENCE_S)) as connection:
            # So many keys are far beyond any quota of these checks.
            for _ in range(self.quota_bytes // 16 // KEYS_PER_TXN):
                keys = (encode(PREFIX + os.urandom(24).hex()) for _ in range(KEYS_PER_TXN))
                puts = [{"request_put": {"key": key, "value": encode(os.urandom(8)), "lease": lease}} for key in keys]
                try:
                    connection.call("kv/txn", {"success": puts})
                except NotYet as error:
                    if "database space exceeded" in str(error):
                        return
        expect(False, "nothing stops the keys")


def reopen_full_store(store: BulkStore) -> None:
    store.fill()
    soft_mib = math.ceil(store.size_bytes() / MIB)
    store.do("settings", "set", "quota", f"{soft_mib * 3 // 2}MiB")
    store.do("settings", "set", "soft-quota", f"{soft_mib}MiB", "--yes")
    store.do("alarm", "disarm")


def check(cure: str, plan: Plan) -> str:
    with BulkStore(plan, plan.soft_quota_bytes * 5 // 4, is_patient=cure != "delete") as store:
        call(store.client(0), "lease/grant", {"ID": LEASE, "TTL": 86400})
        if cure == "full":
            reopen_full_store(store)
        else:
            store.set_soft_quota(plan.soft_quota_bytes)
        store.fill(LEASE if cure == "lease" else 0)
        filled = store.size_bytes()

        with Application(lambda number: store.put(f"/apps/quiet/{number}"), pause_s=0.2) as quiet:
            if cure == "lease":
                store.do("lease", "revoke", f"{LEASE:x}")
            elif cure == "delete":
                store.do("del", PREFIX, "--prefix", "--yes", "--in-portions", "--keep-history")
            else:
                store.do("del", PREFIX, "--prefix", "--yes")
            before = quiet.successes
            until("the quiet application writes", lambda: quiet.successes > before + 5 or quiet.errors, FILL_PATIENCE_S)
        deleted = store.size_bytes()
        expect(not quiet.errors, f"the quiet application has failed: {quiet.errors.most_common(3)}")

        store.kill(0)
        store.start(0)
        # The member may have to apply the whole deletion again.
        store.wait_until("the member serves", lambda: get(store.probe_port(0), "/readyz", 5)[0] == 200, FILL_PATIENCE_S)
        with Application(lambda number: store.put(f"/apps/quiet/again-{number}"), pause_s=0.2) as quiet:
            until("the quiet application writes", lambda: quiet.successes > 10 or quiet.errors, FILL_PATIENCE_S)
            store.do("compact", str(json.loads(store.do("status", "-o", "json"))[0]["revision"]), "--physical")
            eventually("the prefix takes writes again", partial(store.put, f"{PREFIX}new"), FILL_PATIENCE_S)
        quiet.expect_no_failure()
        expect(not call(store.client(0), "maintenance/alarm", {}).get("alarms"), "an alarm is active")
        sizes = (f"{size / MIB:.0f} MiB" for size in (filled, deleted, store.size_bytes()))
        return "the store took {} when it was full, {} after the deletion, and {} after the compaction".format(*sizes)
