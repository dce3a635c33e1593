"""Reads from Linux what processes have used: CPU time, wake-ups and page faults."""

import contextlib
import re
import time
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class Usage:
    cpu_us: float
    # Voluntary context switches.
    wake_ups: float
    page_faults: float

    def per(self, count: float) -> Usage:
        return Usage(self.cpu_us / count, self.wake_ups / count, self.page_faults / count)


class Meter:
    """Measures the total usage of some processes since its creation."""

    def __init__(self, pids: list[int]) -> None:
        self.pids = pids
        self.started = time.monotonic()
        self.cpu_us = sum(map(cpu_us, pids))
        self.wake_ups = wake_ups_by_thread(pids)
        self.page_faults = sum(map(page_faults, pids))

    def total(self) -> Usage:
        """The wake-ups of a thread that has ended are missing, but its CPU time counts."""
        return Usage(
            sum(map(cpu_us, self.pids)) - self.cpu_us,
            sum(count - self.wake_ups.get(thread, 0) for thread, count in wake_ups_by_thread(self.pids).items()),
            sum(map(page_faults, self.pids)) - self.page_faults,
        )

    def per_second(self) -> Usage:
        seconds = time.monotonic() - self.started
        return self.total().per(seconds)


def cpu_us(pid: int) -> float:
    # This is the result of clock_getcpuclockid(3), which Python lacks. /proc/PID/stat counts only in steps of 10 ms.
    clock = (~pid << 3) | 2
    return time.clock_gettime_ns(clock) / 1000


def wake_ups_by_thread(pids: list[int]) -> dict[str, int]:
    counts: dict[str, int] = {}
    for pid in pids:
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                status = (thread / "status").read_text()
                counts[thread.name] = int(re.findall(r"\nvoluntary_ctxt_switches:\s+(\d+)", status)[0])
    return counts


def page_faults(pid: int) -> int:
    """Only minor faults count, which need no disk."""
    fields_after_name = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return int(fields_after_name[7])
