"""Sustained puts on a cluster that is compacted as Kubernetes does it, and samples of the members' costs meanwhile."""

import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from common import Cluster, fail, run_load
from gateway import call
from tables import Result
from waiting import NotYet

KEYS = 100_000
KEY_BYTES = 32
VALUE_BYTES = 256
SAMPLE_SECONDS = 0.25
CALL_TIMEOUT = 60


@dataclass
class Schedule:
    """The length of a round, in seconds or puts. A round ends with a compaction to the end of the round before."""

    seconds: int = 0
    puts: int = 0


@dataclass
class Sample:
    """The totals since the start of the load. CPU and written bytes are those of the first member."""

    seconds: float
    puts: int
    cpu_seconds: float
    written_bytes: int
    store_bytes: int
    retained_bytes: int


@dataclass
class Run:
    load: Result
    samples: list[Sample]
    compactions: int

    def first_after(self, seconds: float) -> Sample:
        return next((sample for sample in self.samples if sample.seconds >= seconds), self.samples[-1])

    def first_with(self, puts: int) -> Sample:
        return next((sample for sample in self.samples if sample.puts >= puts), self.samples[-1])

    def rate(self, since: float, until: float) -> float:
        """Puts per second between two times."""
        first, last = self.first_after(since), self.first_after(until)
        return (last.puts - first.puts) / (last.seconds - first.seconds) if last is not first else 0

    def largest_store_bytes(self) -> int:
        return max(sample.store_bytes for sample in self.samples)


def cpu_seconds(pid: int) -> float:
    user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def written_bytes(pid: int) -> int:
    """The bytes of all write calls. Other programs do not change this counter, unlike that of the disk."""
    counters = dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return int(counters["wchar"])


class Sustained:
    """One load on a new cluster."""

    def __init__(self, cluster: Cluster, schedule: Schedule, puts_per_call: int = 1) -> None:
        self.cluster = cluster
        self.schedule = schedule
        self.puts_per_call = puts_per_call
        self.pid = cluster.pids()[0]
        cluster.wait_until_serving()
        self.first_revision = int(self.call("maintenance/status")["header"]["revision"])
        self.cpu_before = cpu_seconds(self.pid)
        self.written_before = written_bytes(self.pid)
        self.started = time.monotonic()
        self.samples: list[Sample] = []
        # The number of puts at the end of each round.
        self.rounds: list[int] = []
        self.compacted_puts = 0
        self.compactions = 0

    def run(self, program: str, limits: str, settle_seconds: int = 0) -> Run:
        """Runs `kvorum bench` with the flags in `limits`. Any failed call ends the script."""
        mode = f"txn --txn-puts {self.puts_per_call}" if self.puts_per_call > 1 else "put"
        sizes = f"--key-space {KEYS} --key-size {KEY_BYTES} --value-size {VALUE_BYTES}"
        done = threading.Event()
        self.sample()
        with ThreadPoolExecutor(1) as pool:
            observer = pool.submit(self.observe, done)
            try:
                load = run_load(program, self.cluster, f"{mode} {sizes} --warmup 0s {limits}")
                time.sleep(settle_seconds)
            finally:
                done.set()
            observer.result()
        self.sample()
        return Run(load, self.samples, self.compactions)

    def observe(self, done: threading.Event) -> None:
        while not done.wait(SAMPLE_SECONDS):
            sample = self.sample()
            number = len(self.rounds) + 1
            if 0 < number * self.schedule.seconds <= sample.seconds:
                self.end_round(sample.puts)
            elif 0 < number * self.schedule.puts <= sample.puts:
                self.end_round(number * self.schedule.puts)

    def end_round(self, puts: int) -> None:
        if self.rounds and self.rounds[-1] > self.compacted_puts:
            self.compacted_puts = self.rounds[-1]
            self.call("kv/compaction", revision=self.first_revision + self.compacted_puts // self.puts_per_call)
            self.compactions += 1
        self.rounds.append(puts)

    def sample(self) -> Sample:
        status = self.call("maintenance/status")
        puts = (int(status["header"]["revision"]) - self.first_revision) * self.puts_per_call
        # A compaction keeps one version of each key. This is the expected number of different keys among random ones.
        kept_keys = round(KEYS * (1 - (1 - 1 / KEYS) ** self.compacted_puts))
        sample = Sample(
            seconds=time.monotonic() - self.started,
            puts=puts,
            cpu_seconds=cpu_seconds(self.pid) - self.cpu_before,
            written_bytes=written_bytes(self.pid) - self.written_before,
            store_bytes=int(status.get("dbSize", 0)),
            retained_bytes=(kept_keys + puts - self.compacted_puts) * (KEY_BYTES + VALUE_BYTES),
        )
        self.samples.append(sample)
        return sample

    def call(self, path: str, **request: int) -> dict[str, Any]:
        """Calls the JSON gateway of the first member."""
        try:
            return call(self.cluster.client(0), path, request, CALL_TIMEOUT)
        except NotYet as error:
            fail(f"{self.cluster.name}: {error}\n{self.cluster.log_tail(0)}")
