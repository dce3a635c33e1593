"""The results of `bench/compare` as Markdown tables."""

import statistics
from collections.abc import Callable
from operator import itemgetter
from typing import Any

from suites import Row, Suite

# What `kvorum bench -o json` prints, and the counters that `bench/compare` adds.
Result = dict[str, Any]
# Results by side and row.
Pair = dict[str, dict[str, Result]]
Metric = Callable[[Result], float]

RESTART = "serving again after kill -9"


def number(value: float) -> str:
    return f"{value:,.0f}" if value >= 99.5 else f"{value:.1f}" if value >= 9.95 else f"{value:.2f}"


def latency_ms(row: Row, quantile: str) -> Metric:
    return lambda result: result[row.kind]["latency_us"][quantile] / 1000


def rate(result: Result) -> float:
    return result["ops_per_second"]


def members_cpu_us(result: Result) -> float:
    return sum(server["cpu_us_per_op"] for server in result["servers"])


def largest_rss_mib(result: Result) -> float:
    return max(server["rss_bytes"] for server in result["servers"]) / (1 << 20)


def line(*cells: str) -> str:
    return f"| {' | '.join(cells)} |"


def head(*cells: str) -> list[str]:
    return [line(*cells), "|---" * len(cells) + "|"]


def compared_times(ours: list[float], theirs: list[float]) -> list[str]:
    """The median of each side, and how many times as fast kvorum is in the pairs."""
    ratios = [their / our for our, their in zip(ours, theirs, strict=True)]
    return [number(statistics.median(ours)), number(statistics.median(theirs)), with_range(ratios)]


def with_range(ratios: list[float]) -> str:
    return f"**{number(statistics.median(ratios))}** ({number(min(ratios))}–{number(max(ratios))})"


def tables(suite: Suite, pairs: list[Pair]) -> str:
    """Rates or latencies, their ratio, and the costs of both sides."""
    sides = ("kvorum", suite.against)

    def medians(name: str, metric: Metric) -> list[str]:
        return [number(statistics.median(metric(pair[side][name]) for pair in pairs)) for side in sides]

    def compared(name: str, metric: Metric, unit: str) -> list[str]:
        above, below = sides if unit == "/s" else reversed(sides)
        ratios = [metric(pair[above][name]) / metric(pair[below][name]) for pair in pairs]
        return [name, *(median + unit for median in medians(name, metric)), with_range(ratios)]

    lines = head("", *sides, "times as fast", "p99, ms", "CPU, µs", "memory, MiB")
    for row in suite.rows:
        metric, unit = (latency_ms(row, "p50"), " ms") if row.by_latency else (rate, "/s")
        costs = (
            " / ".join(medians(row.name, cost)) for cost in (latency_ms(row, "p99"), members_cpu_us, largest_rss_mib)
        )
        lines.append(line(*compared(row.name, metric, unit), *costs))
    if suite.restarts:
        lines.append(line(*compared(RESTART, itemgetter("seconds"), " s"), "", "", ""))
    if pairs[0]["kvorum"].get("puts", {}).get("written"):
        written = medians("puts", lambda result: result["written"] / result["committed"])
        batch = medians("puts", lambda result: suite.members * result["committed"] / result["fsyncs"])
        lines += ["", f"Bytes written to disk per put: {' / '.join(written)}. Puts per fsync: {' / '.join(batch)}."]
    return "\n".join(lines)
