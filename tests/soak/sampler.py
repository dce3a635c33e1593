"""Measures the members from outside, through /proc and their directories, and writes the recording."""

import math
import os
import time
from contextlib import suppress
from pathlib import Path

from client import World
from recording import BACKUP, CPU, DESCRIPTORS, DISK, FILES, MEMORY, P99, RATE, Sample, line

MIB = 1 << 20


def measure_directory(directory: Path) -> dict[str, float]:
    blocks: list[int] = []
    for parent, _, names in os.walk(directory):
        for name in names:
            with suppress(FileNotFoundError):
                blocks.append(Path(parent, name).stat().st_blocks)
    return {FILES: len(blocks), DISK: round(sum(blocks) * 512 / MIB, 2)}


def measure_process(pid: int) -> dict[str, float]:
    resident_pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
    memory = resident_pages * os.sysconf("SC_PAGE_SIZE") / MIB
    return {MEMORY: round(memory, 2), DESCRIPTORS: len(os.listdir(f"/proc/{pid}/fd"))}


def cpu_seconds(pid: int) -> float:
    user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def p99_ms(latencies_s: list[float]) -> float:
    return round(1000 * sorted(latencies_s)[math.ceil(0.99 * len(latencies_s)) - 1], 2)


class Sampler:
    def __init__(self, world: World, path: Path) -> None:
        self._world = world
        self._path = path
        self._began = time.monotonic()
        self._sampled_at = self._began
        self._cpu_seconds: dict[int, float] = {}
        path.write_text(line(world.plan))

    def seconds(self) -> float:
        return round(time.monotonic() - self._began, 2)

    def sample(self) -> None:
        deployment = self._world.deployment
        tally = self._world.referee.take_tally()
        requests = sum(map(len, tally.latencies_s.values()))

        values = {kind: {P99: p99_ms(latencies_s)} for kind, latencies_s in tally.latencies_s.items()}
        previous, self._sampled_at = self._sampled_at, time.monotonic()
        values.setdefault("requests", {})[RATE] = round(requests / (self._sampled_at - previous), 1)
        values[BACKUP] = measure_directory(deployment.backup)
        for n in range(deployment.size):
            values[deployment.member_name(n)] = self._measure_member(n, requests)
        self._append(Sample(self.seconds(), values, dict(tally.counts), tally.violations))

    def finish(self, has_reached_end: bool) -> None:
        tally = self._world.referee.take_tally()
        self._append(Sample(self.seconds(), {}, dict(tally.counts), tally.violations, has_reached_end))

    def _measure_member(self, n: int, requests: int) -> dict[str, float]:
        deployment = self._world.deployment
        values = measure_directory(Path(deployment.data_dir(n)))
        if process := deployment.processes.get(n):
            # The member may be killed at any moment.
            with suppress(OSError):
                values |= measure_process(process.pid)
                before = self._cpu_seconds.get(process.pid)
                now = self._cpu_seconds[process.pid] = cpu_seconds(process.pid)
                if before is not None and requests:
                    values[CPU] = round(1e6 * (now - before) / requests)
        return values

    def _append(self, sample: Sample) -> None:
        with self._path.open("a") as file:
            file.write(line(sample))
