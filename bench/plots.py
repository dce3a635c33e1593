"""Chooses the results that the manual plots. A plot is drawn from its report's table, so the two always agree."""

import re
import sys
from dataclasses import dataclass
from pathlib import Path

from bar_chart import Bar, Panel, draw


@dataclass(frozen=True)
class Plot:
    file: str
    title: str
    # The names of the table's rows, by the heading of their panel. The rows of a panel must have the same unit.
    panels: dict[str, list[str]]


# The keys are the markers of the reports in the manual.
PLOTS = {
    "bench/steady rate": Plot(
        "bench-steady.svg",
        "Sustained puts with compaction",
        {"Throughput (higher is better)": ["puts per second after the warm-up"]},
    ),
    "bench/kubernetes 20000": Plot(
        "bench-kubernetes.svg",
        "Kubernetes workload",
        {
            "Throughput (higher is better)": ["creates per second", "updates per second"],
            "Tail latency (lower is better)": ["p99 of an update, ms", "p99 of a watch event, ms"],
        },
    ),
    "bench/compare calls": Plot(
        "bench-requests.svg",
        "Small requests",
        {
            "Throughput (higher is better)": [
                "puts",
                "puts in transactions of 10",
                "linearizable gets",
                "serializable gets",
                "leases: grants",
            ],
            "Median latency (lower is better)": ["a single put, to the leader"],
        },
    ),
    "bench/compare objects": Plot(
        "bench-lists.svg",
        "Lists of large objects",
        {
            "Median latency (lower is better)": [
                "first page of 500, 8 callers",
                "list of 10,000",
                "whole list",
                "whole list in pages of 10,000",
                "whole list with RangeStream",
            ],
        },
    ),
    "bench/recovery": Plot(
        "bench-failover.svg",
        "Leader failure",
        {
            "Time without a successful write (lower is better)": [
                "leader killed: median pause",
                "leader killed: longest pause",
                "leader frozen: median pause",
                "leader frozen: longest pause",
            ],
        },
    ),
}


def bar_of(cell: str) -> Bar | None:
    """Reads a cell such as `56,376/s` or `0.45 ms`. Returns `None` if the cell does not begin with a number."""
    number = re.match(r"\d[\d,]*(\.\d+)?", cell)
    return Bar(float(number[0].replace(",", "")), cell) if number else None


def image_of(plot: Plot, report: str) -> str | None:
    """Returns `None` if the report has no column for etcd, or none of the plot's rows."""
    lines = (line for line in report.splitlines() if line.startswith("|"))
    header, _, *rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in lines)
    etcd_column = next((n for n, title in enumerate(header) if title.startswith("etcd")), None)
    if etcd_column is None:
        return None
    columns = (1, etcd_column)

    # A run may leave out rows, for example with `bench/recovery --scenarios`.
    measured = {row[0]: [bar for n in columns if (bar := bar_of(row[n]))] for row in rows}
    panels: dict[str, Panel] = {}
    for heading, names in plot.panels.items():
        for name in names:
            if len(measured.get(name, [])) == len(columns):
                panels.setdefault(heading, {})[name] = measured[name]
            else:
                print(f"{plot.file} omits `{name}`: the table has no such result", file=sys.stderr)
    return draw(plot.title, [header[n] for n in columns], panels) if panels else None


def with_plot(document: str, part: str, report: str) -> str:
    """Writes the plot of `part`, if it has one, to a folder `images`. Returns the report with its image."""
    plot = PLOTS.get(part)
    if not plot or not (image := image_of(plot, report)):
        return report

    # The manual has one folder for all its images. Any other document gets one beside it.
    folder = "../images" if Path(document).parent.name == "reference" else "images"
    directory = Path(document).parent / folder
    directory.mkdir(exist_ok=True)
    (directory / plot.file).write_text(image, encoding="utf-8")
    return f"![{plot.title}: kvorum and etcd, from the table below]({folder}/{plot.file})\n\n{report}"
