"""Judges a recording. Resources rise and fall in cycles, so this compares the means of whole quarters."""

from collections import Counter
from dataclasses import dataclass
from statistics import fmean

from recording import (
    BACKUP,
    CPU,
    DESCRIPTORS,
    DISK,
    FILES,
    MEMORY,
    P99,
    RATE,
    STANDBY,
    SURVIVOR,
    VICTIMS,
    Plan,
    Recording,
)

TOLERANCE = 0.1
# In a shorter run, caches, history and backup still fill up during the second quarter.
JUDGED_MINUTES_MIN = 40

# A kill frees a member's memory and descriptors, so only its directory can show a leak.
JUDGED = [
    *((subject, quantity) for subject in (SURVIVOR, STANDBY) for quantity in (MEMORY, DESCRIPTORS, FILES, DISK)),
    *((subject, quantity) for subject in (*VICTIMS, BACKUP) for quantity in (FILES, DISK)),
]
# These depend on what else the machine does.
ONLY_REPORTED = [(SURVIVOR, CPU), ("requests", RATE), ("requests", P99), ("renewals", P99)]


@dataclass(frozen=True)
class Trend:
    second_quarter: float
    last_quarter: float

    @property
    def change(self) -> float:
        return self.last_quarter / self.second_quarter - 1


def trend_of(recording: Recording, subject: str, quantity: str) -> Trend | None:
    """Returns `None` if a quarter has no measurement."""
    quarter_s = recording.plan.seconds / 4
    series = recording.series(subject, quantity)
    second = [value for seconds, value in series if quarter_s < seconds <= 2 * quarter_s]
    last = [value for seconds, value in series if 3 * quarter_s < seconds]
    return Trend(fmean(second), fmean(last)) if any(second) and last else None


def judges_resources(plan: Plan) -> bool:
    return plan.minutes >= JUDGED_MINUTES_MIN or plan.has_leak


def violations(recording: Recording) -> list[str]:
    found = [text for sample in recording.samples for text in sample.violations]
    if not any(sample.is_last for sample in recording.samples):
        return [*found, "the run has not reached its end"]
    if not judges_resources(recording.plan):
        return found

    for subject, quantity in JUDGED:
        trend = trend_of(recording, subject, quantity)
        if trend is None:
            found.append(f"{quantity} of {subject}: a quarter has no samples")
        elif abs(trend.change) > TOLERANCE:
            found.append(f"{quantity} of {subject}: {trend.change:+.1%} from the second quarter to the last")
    return found


def report(recording: Recording) -> str:
    """What the run has covered, and a Markdown table of the quarters."""
    counts = sum((Counter(sample.counts) for sample in recording.samples), Counter[str]())
    lines = [f"{number:>10,} {name}" for name, number in sorted(counts.items())]

    lines += ["", f"| {'mean':<28} | second quarter | last quarter |  change |", "|---|---:|---:|---:|"]
    for subject, quantity in JUDGED + ONLY_REPORTED:
        if trend := trend_of(recording, subject, quantity):
            figures = f"{trend.second_quarter:14.1f} | {trend.last_quarter:12.1f} | {trend.change:+7.1%}"
            lines.append(f"| {f'{subject}: {quantity}':<28} | {figures} |")
    if not judges_resources(recording.plan):
        lines.append(f"resources are NOT judged in a run of less than {JUDGED_MINUTES_MIN} minutes")
    return "\n".join(lines)
