"""The raw samples of a run, as JSON lines: the plan, and then one line for each sample."""

import json
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Self

# The member that is never killed.
SURVIVOR = "n0"
VICTIMS = ("n1", "n2")
STANDBY = "standby"
BACKUP = "backup"

MEMORY = "memory (MiB)"
DESCRIPTORS = "descriptors"
FILES = "files"
DISK = "disk (MiB)"
CPU = "CPU per request (µs)"
RATE = "per second"
P99 = "p99 latency (ms)"


@dataclass(frozen=True)
class Plan:
    minutes: float
    seed: int
    is_patient: bool
    has_leak: bool

    @property
    def seconds(self) -> float:
        return 60 * self.minutes

    @property
    def lease_ttl_s(self) -> int:
        return 300 if self.is_patient else 15

    @property
    def history_s(self) -> int:
        return 300 if self.is_patient else 60

    @property
    def certificate_lifetime_s(self) -> int:
        return 1200 if self.is_patient else 240

    @property
    def cycle_s(self) -> float:
        """The period of kills, certificates and full backups. Even a short run has three cycles."""
        return min(60, self.seconds / 3)


@dataclass(frozen=True)
class Sample:
    seconds: float
    # By subject, such as a member, and then by quantity. A member that is down has only files and disk.
    values: dict[str, dict[str, float]]
    # Counts and violations are those since the previous sample.
    counts: dict[str, int]
    violations: list[str]
    # The last line has no values. It shows that the run has reached its end.
    is_last: bool = False


def line(row: Plan | Sample) -> str:
    return json.dumps(asdict(row)) + "\n"


@dataclass(frozen=True)
class Recording:
    plan: Plan
    samples: list[Sample]

    @classmethod
    def read(cls, path: Path) -> Self:
        plan, *samples = map(json.loads, path.read_text().splitlines())
        return cls(Plan(**plan), [Sample(**sample) for sample in samples])

    def series(self, subject: str, quantity: str) -> list[tuple[float, float]]:
        """Pairs of seconds and value."""
        return [
            (sample.seconds, sample.values[subject][quantity])
            for sample in self.samples
            if quantity in sample.values.get(subject, {}) and sample.seconds <= self.plan.seconds
        ]
