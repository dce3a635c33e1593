"""The scenarios of `bench/recovery`. As a program, this runs one `Trial` and prints its `Result`, both as JSON."""

import contextlib
import itertools
import json
import math
import os
import random
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from functools import partial
from pathlib import Path

from callers import Call, Client, go, java, python
from common import fail
from gateway import call as request
from gateway import encode
from hosts import KINDS, Hosts
from slow_disks import SlowDisks
from waiting import eventually, within

# Deadlines of puts. The first is that of etcdctl.
TIMEOUT_MS = 5_000
LARGE_TIMEOUT_MS = 30_000
# A member of etcd that is cut off holds a put until its deadline. With a long one, few puts would be counted.
CUT_OFF_TIMEOUT_MS = 1_000
# Puts count if they start between these seconds of a cut.
CUT_OFF_FROM = 3.0
CUT_OFF_UNTIL = 5.0
WARMUP = 2.0
# On slow disks, an event ends after these seconds, and then counts as endless.
SLOW_PATIENCE = 90
SLOW_WARMUP = 4.0
SLOW_INTERVAL_MS = 50
SLOW_ATTEMPTS = 5
# A system that elects nobody uses the whole patience in each event.
ELECTIONS_MAX = 3
RUNAWAY_QUOTA_BYTES = 320 << 20
RUNAWAY_PATIENCE = 300
COMPARED_KEYS = 50_000


@dataclass
class Trial:
    scenario: str
    kind: str
    program: str
    directory: str
    events: int
    load_seconds: int
    neighbours: int


@dataclass
class Result:
    # The cells of one column, by the title of their row.
    cells: dict[str, str] = field(default_factory=dict[str, str])
    errors: dict[str, int] = field(default_factory=dict[str, int])
    pauses: list[float] = field(default_factory=list[float])

    def add_failures(self, row: str, outcomes: Counter[str | None]) -> None:
        total = outcomes.total() or fail(f"no put was made for `{row}`")
        failed = total - outcomes[None]
        self.cells[row] = f"{failed:,} of {total:,}" + (f" ({100 * failed / total:.3g} %)" if failed else "")
        self.errors |= {f"{row}: {error}": count for error, count in outcomes.most_common() if error}


def outcomes(calls: list[Call]) -> Counter[str | None]:
    return Counter(call.error for call in calls)


def ms(seconds: float) -> str:
    return f"over {SLOW_PATIENCE} s" if seconds == math.inf else f"{seconds * 1000:,.0f} ms"


def p99(calls: list[Call]) -> str:
    """Of the successful calls: a quick refusal must not improve it."""
    times = sorted(call.end - call.start for call in calls if not call.error)
    return ms(times[math.ceil(0.99 * len(times)) - 1]) if times else "–"


def pause(calls: list[Call], moment: float) -> float:
    """The longest time between two acknowledgements that ends after `moment`."""
    ends = sorted(call.end for call in calls if not call.error)
    return max(later - earlier for earlier, later in itertools.pairwise(ends) if later > moment)


def lose_leader(
    cluster: Hosts, trial: Trial, title: str, stop: Callable[[int], None], resume: Callable[[int], None]
) -> Result:
    result = Result()
    counted: list[Call] = []
    for _ in range(trial.events):
        leader = cluster.settled_leader()
        survivors = ",".join(map(cluster.client, cluster.others(leader)))
        # The puts overlap: one that went to the lost leader may wait long after the cluster has recovered.
        with Client(go(survivors, TIMEOUT_MS, "-overlap")) as client:
            client.wait_for_success()
            # Anywhere between two heartbeats, and more than an election timeout after the last member came back.
            time.sleep(random.uniform(1.0, 1.2))
            if cluster.settled_leader() != leader:
                fail(f"{cluster.name} changed its leader without a failure; keep the machine free of other work")
            moment = time.time()
            stop(leader)
            # A signal takes effect later than it is sent.
            time.sleep(0.1)
            client.wait_for_success()
            calls = client.finish()
        result.pauses.append(pause(calls, moment))
        counted += [call for call in calls if call.end > moment]
        resume(leader)
    result.cells[f"{title}: median pause"] = ms(statistics.median(result.pauses))
    result.cells[f"{title}: longest pause"] = ms(max(result.pauses))
    result.cells[f"{title}: slowest put"] = ms(max(call.end - call.start for call in counted))
    result.add_failures(f"{title}: failed puts", outcomes(counted))
    return result


def kill(cluster: Hosts, trial: Trial) -> Result:
    return lose_leader(cluster, trial, "leader killed", cluster.kill, cluster.start)


def freeze(cluster: Hosts, trial: Trial) -> Result:
    return lose_leader(
        cluster,
        trial,
        "leader frozen",
        stop=lambda n: cluster.processes[n].send_signal(signal.SIGSTOP),
        resume=lambda n: cluster.processes[n].send_signal(signal.SIGCONT),
    )


def pause_on_slow_disks(cluster: Hosts, sync_ms: int) -> float:
    """Kills the leader once. The disks are fast between the events, so that it restarts quickly."""
    assert cluster.disks
    for _ in range(SLOW_ATTEMPTS):
        leader = cluster.settled_leader()
        survivors = ",".join(map(cluster.client, cluster.others(leader)))
        with (
            Client(go(survivors, LARGE_TIMEOUT_MS, "-overlap", interval_ms=SLOW_INTERVAL_MS)) as client,
            cluster.disks.all_delayed(sync_ms),
        ):
            client.wait_for_success()
            time.sleep(SLOW_WARMUP + random.random())
            status = cluster.status(leader)
            # Slow disks alone can cause an election.
            if status.leader != status.member:
                continue
            moment = time.time()
            cluster.kill(leader)
            seconds = pause(client.take(), moment) if client.succeeds_within(SLOW_PATIENCE) else math.inf
        cluster.start(leader)
        return seconds
    fail(f"{cluster.name} lost its leader without a failure {SLOW_ATTEMPTS} times in a row")


def kill_on_slow_disks(sync_ms: int, cluster: Hosts, trial: Trial) -> Result:
    pauses = [pause_on_slow_disks(cluster, sync_ms) for _ in range(trial.events)]
    result = Result(pauses=pauses)
    result.cells[f"syncs of {sync_ms} ms: median pause"] = ms(statistics.median(pauses))
    result.cells[f"syncs of {sync_ms} ms: longest pause"] = ms(max(pauses))
    return result


def election_time(cluster: Hosts, sync_ms: int) -> float:
    """Kills the leader of an idle cluster. Returns the seconds until both survivors apply an entry of a new one."""
    assert cluster.disks
    cluster.settled_leader()
    # The member that came back last may still publish itself.
    time.sleep(WARMUP + random.random())
    leader = cluster.settled_leader()
    old = cluster.status(leader)

    def has_new_leader() -> bool:
        statuses = map(cluster.status, cluster.others(leader))
        return all(new.leader not in (None, old.member) and new.applied > old.applied for new in statuses)

    with cluster.disks.all_delayed(sync_ms):
        start = time.monotonic()
        cluster.kill(leader)
        seconds = time.monotonic() - start if within(SLOW_PATIENCE, has_new_leader) else math.inf
    cluster.start(leader)
    return seconds


def elect_on_slow_disks(sync_ms: int, cluster: Hosts, trial: Trial) -> Result:
    """For disks on which a put can exceed the members' own time limit."""
    times = [election_time(cluster, sync_ms) for _ in range(min(trial.events, ELECTIONS_MAX))]
    result = Result(pauses=times)
    result.cells[f"syncs of {sync_ms:,} ms: leader elected"] = f"{sum(map(math.isfinite, times))} of {len(times)}"
    result.cells[f"syncs of {sync_ms:,} ms: median election"] = ms(statistics.median(times))
    return result


def cut_off(cluster: Hosts, trial: Trial) -> Result:
    """All clients see the same cuts, each through its own connections."""
    commands = {
        "1 caller": go(cluster.endpoints(), CUT_OFF_TIMEOUT_MS),
        "64 callers": go(cluster.endpoints(), CUT_OFF_TIMEOUT_MS, "-callers=64"),
        "Java": java(cluster.endpoints(), CUT_OFF_TIMEOUT_MS),
        "Python": python(cluster.endpoints(), CUT_OFF_TIMEOUT_MS),
    }
    counted = {name: outcomes([]) for name in commands}
    with contextlib.ExitStack() as stack:
        clients = {name: stack.enter_context(Client(command)) for name, command in commands.items()}
        for event in range(trial.events):
            # Each member has its turn, because a client may use only one of them.
            follower = event % cluster.size
            cluster.make_follower(follower)
            for client in clients.values():
                client.wait_for_success()
            cluster.cut_off(follower)
            moment = time.time()
            time.sleep(CUT_OFF_UNTIL)
            for name, client in clients.items():
                client.wait_for_calls_before(moment + CUT_OFF_UNTIL)
                calls = [call for call in client.take() if CUT_OFF_FROM <= call.start - moment < CUT_OFF_UNTIL]
                counted[name] += outcomes(calls)
            cluster.reconnect(follower)
    result = Result()
    for name, count in counted.items():
        result.add_failures(f"follower partitioned: failed puts, {name}", count)
    return result


def slow_link(cluster: Hosts, trial: Trial) -> Result:
    cluster.limit_links(3_000_000)
    calls: list[Call] = []
    for _ in range(trial.events):
        follower = cluster.client(cluster.others(cluster.settled_leader())[0])
        with Client(go(follower, LARGE_TIMEOUT_MS, "-callers=10", "-bytes=1000000")) as client:
            calls += client.finish()
        # Puts that have failed may still occupy the link.
        with Client(go(follower, LARGE_TIMEOUT_MS)) as client:
            client.wait_for_success()
    result = Result()
    result.add_failures("slow links: failed puts", outcomes(calls))
    result.cells["slow links: p99"] = p99(calls)
    return result


def flood(cluster: Hosts, trial: Trial) -> Result:
    """An event is one second of the flood."""
    flags = ["-callers=400", "-bytes=200000", f"-clients={trial.neighbours}", "-compact"]
    with (
        Client(go(cluster.endpoints(), TIMEOUT_MS, "-overlap")) as careful,
        Client(go(cluster.endpoints(), LARGE_TIMEOUT_MS, *flags, interval_ms=0)) as careless,
    ):
        time.sleep(WARMUP)
        start = time.time()
        time.sleep(trial.events)
        end = time.time()
        small = careful.finish()
        large = careless.finish()
    result = Result()
    for name, calls in (("small", small), ("large", large)):
        result.add_failures(f"flood: failed {name} puts", outcomes(calls))
        result.cells[f"flood: p99 of {name} puts"] = p99([call for call in calls if call.end > start])
    written = sum(1 for call in large if not call.error and start <= call.end < end)
    result.cells["flood: large puts"] = f"{written / (end - start):,.0f}/s"
    return result


def runaway(title: str, flags: list[str], cluster: Hosts, trial: Trial) -> Result:
    """An event is one second after the neighbour's first refusal for space."""
    if trial.kind == "kvorum":
        # Versions without a soft quota refuse the command, and are measured as they are.
        setting = ["soft-quota", f"{RUNAWAY_QUOTA_BYTES * 4 // 5}B", "--wait=1m", f"--endpoints={cluster.endpoints()}"]
        subprocess.run([trial.program, "settings", "set", *setting], check=False, stdout=subprocess.DEVNULL)

    with Client(go(cluster.endpoints(), LARGE_TIMEOUT_MS, "-bytes=500000", *flags, interval_ms=0)) as careless:
        if not within(RUNAWAY_PATIENCE, lambda: any("space exceeded" in str(call.error) for call in careless.take())):
            fail(f"{cluster.name} has not refused the {title} within {RUNAWAY_PATIENCE} s")
        with Client(go(cluster.endpoints(), TIMEOUT_MS, "-overlap", "-bytes=1000")) as careful:
            time.sleep(trial.events)
            calls = careful.finish()
    result = Result()
    result.add_failures(f"{title}: failed puts of others", outcomes(calls))
    return result


def comparisons(cluster: Hosts, trial: Trial) -> Result:
    """An event is one second of the comparisons."""
    for first in range(0, COMPARED_KEYS, 125):
        puts = [{"request_put": {"key": encode(f"compared/{number}")}} for number in range(first, first + 125)]
        eventually("the keys are written", partial(request, cluster.client(0), "kv/txn", {"success": puts}))

    flags = ["-callers=64", "-compare=compared/", f"-clients={trial.neighbours}"]
    with Client(go(cluster.endpoints(), LARGE_TIMEOUT_MS, *flags, interval_ms=0)) as careless:
        time.sleep(WARMUP)
        with Client(go(cluster.endpoints(), LARGE_TIMEOUT_MS, "-overlap")) as careful:
            careless.take()
            time.sleep(trial.events)
            compared = outcomes(careless.take())[None]
            calls = careful.finish()
    times = [call.end - call.start for call in calls if not call.error]
    result = Result({"comparisons: median put of others": ms(statistics.median(times)) if times else "–"})
    result.add_failures("comparisons: failed puts of others", outcomes(calls))
    result.cells["comparisons: transactions"] = f"{compared / trial.events:,.0f}/s"
    return result


def full_load(cluster: Hosts, trial: Trial) -> Result:
    term = cluster.term()
    counted = outcomes([])
    with Client(go(cluster.endpoints(), TIMEOUT_MS, "-callers=512", "-compact", interval_ms=0)) as client:
        end = time.monotonic() + trial.load_seconds
        while time.monotonic() < end:
            time.sleep(1)
            counted += outcomes(client.take())
        counted += outcomes(client.finish())
    title = f"{trial.load_seconds:,} s of full load"
    result = Result({f"{title}: elections": str(cluster.term() - term)})
    result.add_failures(f"{title}: failed puts", counted)
    return result


def resets(cluster: Hosts, trial: Trial) -> Result:
    """An event is ten resets, five in a second on average. Each program gets the same sequence."""
    chance = random.Random(0)
    term = cluster.term()
    count = 10 * trial.events
    connections = 0
    with Client(go(cluster.endpoints(), TIMEOUT_MS, "-overlap")) as client:
        client.wait_for_success()
        for _ in range(count):
            time.sleep(chance.expovariate(5))
            connections += cluster.reset_link(chance)
        calls = client.finish()
    if not connections:
        fail("`ss --kill` has reset no connection; it needs a kernel with CONFIG_INET_DIAG_DESTROY")
    result = Result({f"{count} resets: elections": str(cluster.term() - term)})
    result.add_failures(f"{count} resets: failed puts", outcomes(calls))
    return result


@dataclass
class Scenario:
    run: Callable[[Hosts, Trial], Result]
    # Other scenarios mostly wait, so all programs run them at the same time.
    needs_whole_machine: bool = False
    quota_bytes: int | None = None


FAST_DISK_SCENARIOS = {
    "kill": Scenario(kill),
    "freeze": Scenario(freeze),
    "cut-off": Scenario(cut_off),
    "slow-link": Scenario(slow_link),
    "flood": Scenario(flood, needs_whole_machine=True),
    "creator": Scenario(partial(runaway, "runaway creator", ["-create"]), quota_bytes=RUNAWAY_QUOTA_BYTES),
    "rewriter": Scenario(partial(runaway, "runaway rewriter", []), quota_bytes=RUNAWAY_QUOTA_BYTES),
    "comparisons": Scenario(comparisons, needs_whole_machine=True),
    "full-load": Scenario(full_load, needs_whole_machine=True),
    "resets": Scenario(resets),
}
SLOW_DISK_SCENARIOS = {
    "kill-100ms": Scenario(partial(kill_on_slow_disks, 100)),
    "kill-400ms": Scenario(partial(kill_on_slow_disks, 400)),
    "kill-700ms": Scenario(partial(kill_on_slow_disks, 700)),
    "elect-2s": Scenario(partial(elect_on_slow_disks, 2000)),
}
SCENARIOS = FAST_DISK_SCENARIOS | SLOW_DISK_SCENARIOS


def main() -> None:
    if os.getpid() != 1:
        fail("this program changes mounts and links, so it needs its own namespaces; run bench/recovery")
    trial = Trial(**json.loads(sys.argv[1]))
    cluster = KINDS[trial.kind](trial.program, trial.directory)
    cluster.quota_bytes = SCENARIOS[trial.scenario].quota_bytes
    if trial.scenario in SLOW_DISK_SCENARIOS:
        cluster.disks = SlowDisks(Path(tempfile.mkdtemp(dir=trial.directory)), cluster.size)
    with cluster:
        result = SCENARIOS[trial.scenario].run(cluster, trial)
        # A graceful stop of all members takes seconds.
        for n in range(cluster.size):
            cluster.kill(n)
    print(json.dumps(asdict(result)))


if __name__ == "__main__":
    main()
