"""A quiet application beside runaways, on three members, one of which restarts."""

import contextlib
import os
import threading
import time
from dataclasses import dataclass
from functools import partial

from gateway import Connection, call, encode, get, metrics
from store import FILL_PATIENCE_S, Application, Plan, Store, expect
from waiting import eventually, until

VALUE = os.urandom(500_000)
# Each tenth value of the quiet application is so large that it waits in one queue with those of the runaways.
QUIET_VALUES = [encode(os.urandom(size)) for size in [20_000] + 9 * [1500]]
TIMEOUT_S = 30
EXCESS_PERCENT_MAX = 3
WARNING_DELAY_S_MAX = 15


@dataclass(frozen=True)
class Load:
    # The key of each runaway, where {} is a counter.
    keys: list[str]
    # The step that stops the last of them, in percent of the soft quota.
    step: int
    callers: int = 1


LOADS = {
    "creator": Load(["/apps/buggy-creator/{}"], 100),
    "rewriter": Load(["/apps/buggy-rewriter/state"], 105),
    "both": Load(["/apps/buggy-creator/{}", "/apps/buggy-rewriter/state"], 115),
    "flood": Load(["/apps/buggy-flood/{}"], 100, callers=200),
}


class Observer:
    """Notes the largest size of any member, and how long the first member takes to name the prefix."""

    def __init__(self, store: Store, soft_quota_bytes: int) -> None:
        self.store = store
        self.soft_quota_bytes = soft_quota_bytes
        self.peak_percent = 0.0
        self.low_at: float | None = None
        self.warning_delay_s: float | None = None

    def look(self, number: int) -> None:
        # Nothing compacts the store, so after the warning a few looks are enough to find its peak.
        if self.warning_delay_s is not None and number % 5:
            return
        sizes = [metrics(port)["etcd_mvcc_db_total_size_in_use_in_bytes"] for port in self.store.client_ports]
        self.peak_percent = max(self.peak_percent, 100 * max(sizes) / self.soft_quota_bytes)
        if self.peak_percent >= 80 and self.warning_delay_s is None:
            self.low_at = self.low_at or time.monotonic()
            if self._has_alert() and "/apps/buggy-" in self.store.kvorum("doctor").stdout:
                self.warning_delay_s = time.monotonic() - self.low_at

    def _has_alert(self) -> bool:
        _, page = get(self.store.client_ports[0], "/metrics")
        return any('alert="KvorumSpaceLow"' in line and line.endswith(" 1") for line in page.splitlines())


class Balancer:
    """Sends the quiet application to each member in turn, except to one that restarts."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.serving = list(range(store.size))
        self.in_use = threading.Lock()

    def write(self, number: int) -> None:
        with self.in_use:
            member = self.store.client(self.serving[number % len(self.serving)])
            lease = call(member, "lease/grant", {"TTL": 60}, TIMEOUT_S)["ID"]
            call(member, "kv/put", {"key": encode(f"/apps/quiet/{number}"), "lease": lease}, TIMEOUT_S)
            value = QUIET_VALUES[number % len(QUIET_VALUES)]
            call(member, "kv/put", {"key": encode("/apps/quiet/state"), "value": value}, TIMEOUT_S)

    def restart_follower(self) -> None:
        leader = eventually("the leader is known", self.store.leader)
        follower = next(n for n in self.serving if self.store.client(n) != leader)
        with self.in_use:
            self.serving.remove(follower)
        self.store.kill(follower)
        self.store.start(follower)
        self.store.wait_until_serving()
        self.serving.append(follower)


def put_large(store: Store, key: str, number: int) -> None:
    with contextlib.closing(Connection(store.client(number % store.size), TIMEOUT_S)) as connection:
        connection.put(key.format(number), VALUE)


def check(load: Load, has_quota: bool, plan: Plan) -> str:
    with Store(plan, plan.soft_quota_bytes * 5 // 4 if has_quota else 0) as store, contextlib.ExitStack() as running:
        store.set_soft_quota(plan.soft_quota_bytes)
        observer = Observer(store, plan.soft_quota_bytes)
        balancer = Balancer(store)
        running.enter_context(Application(observer.look, pause_s=1))
        quiet = running.enter_context(Application(balancer.write, pause_s=0.5))
        runaways = [Application(partial(put_large, store, key), callers=load.callers) for key in load.keys]
        for runaway in runaways:
            running.enter_context(runaway)

        until("the runaways are refused", lambda: all(one.was_refused for one in runaways), FILL_PATIENCE_S)
        time.sleep(plan.seconds / 2)
        balancer.restart_follower()
        time.sleep(plan.seconds / 2)
        store.check_members()
        # An election fails writes whatever the quota does. A machine that is too busy for the check causes some.
        elections = sum(store.log(n).count("became the leader") for n in range(store.size)) - 1

    delay_s = observer.warning_delay_s
    named = "never named" if delay_s is None else f"named after {delay_s:.1f} s"
    report = (
        f"{3 * quiet.successes} quiet writes passed, "
        f"the store reached {observer.peak_percent:.1f} % of the soft quota, "
        f"the prefix was {named}, and the leader changed {elections} times"
    )
    expect(quiet.successes and not quiet.errors, f"quiet writes have failed: {quiet.errors.most_common(3)}; {report}")
    expect(observer.peak_percent <= load.step + EXCESS_PERCENT_MAX, f"the step is at {load.step} %; {report}")
    expect(delay_s is not None and delay_s <= WARNING_DELAY_S_MAX, f"the warning is late; {report}")
    return report
