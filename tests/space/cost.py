"""What a soft quota costs while the store is far below it, counted in instructions."""

import statistics
import time
from dataclasses import dataclass

from counted import Counted
from gateway import get
from store import Plan, Store, expect
from waiting import until

EXTRA_SHARE_MAX = 0.01
ROUNDS = 5
PUTS = 200
LOAD = (
    f"bench put --no-fill --in-flight 1 --key-space 100 --keys sequential --warmup 0s --duration 1h --calls-max {PUTS}"
)
# This is the period of the member's slowest timer.
IDLE_S = 10
# Under valgrind, a start takes minutes on a busy machine.
PATIENCE_S = 600


class CountedStore(Counted, Store):
    def wait_until_ready(self) -> None:
        self.wait_until("the member serves", lambda: get(self.probe_port(0), "/readyz")[0] == 200, PATIENCE_S, 1)


@dataclass(frozen=True)
class Cost:
    idle_second: float
    put: float


def measure(plan: Plan, soft_quota_bytes: int) -> Cost:
    with CountedStore(plan, quota_bytes=0, size=1) as member:
        member.set_soft_quota(soft_quota_bytes)
        member.control("--instr=on")
        # Valgrind translates all code again, so the first load is slow, and can even fail to connect.
        until("the member takes the load", lambda: member.kvorum(*LOAD.split()).succeeded, PATIENCE_S)
        time.sleep(IDLE_S)
        _, began = member.take()
        time.sleep(IDLE_S * max(3, plan.seconds // IDLE_S))
        counted, ended = member.take()
        idle_second = counted / (ended - began)

        puts: list[float] = []
        for _ in range(ROUNDS):
            began = ended
            outcome = member.kvorum(*LOAD.split())
            expect(outcome.succeeded, f"the load has failed: {outcome.output}")
            counted, ended = member.take()
            puts.append((counted - idle_second * (ended - began)) / PUTS)
        return Cost(idle_second, statistics.median(puts))


def check(plan: Plan) -> str:
    without = measure(plan, 0)
    limited = measure(plan, plan.soft_quota_bytes)
    put = limited.put / without.put - 1
    idle = limited.idle_second / without.idle_second - 1
    report = (
        f"a soft quota adds {put:.1%} to the {without.put:,.0f} instructions of a put, "
        f"and {idle:.1%} to the {without.idle_second:,.0f} of an idle second"
    )
    expect(max(put, idle) <= EXTRA_SHARE_MAX, f"{report}; the counts are reliable only on an idle machine")
    return report
