"""Draws a recording as SVG, in the colours of the manual's other images."""

import math
from dataclasses import dataclass
from statistics import fmean

from recording import BACKUP, CPU, DESCRIPTORS, DISK, FILES, MEMORY, P99, STANDBY, SURVIVOR, VICTIMS, Recording
from verdict import trend_of

QUANTITIES = [MEMORY, DESCRIPTORS, FILES, DISK, CPU, P99]
# Later lines cover earlier ones.
COLOURS = dict.fromkeys(VICTIMS, "grey") | {
    BACKUP: "green",
    STANDBY: "orange",
    SURVIVOR: "blue",
    "requests": "ink",
    "renewals": "pink",
}
# The size of a panel without its labels.
WIDTH = 310
HEIGHT = 140
POINTS_MAX = 125

HEAD = """\
<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 760 680" width="760" height="680" role="img">
<title>Memory, descriptors, files, disk, CPU per request and latency during a soak test</title>
<style>
  svg { --paper: #f6f8fa; --ink: #1f2328; --faint: #59636e; --grey: #a9b2bd; --blue: #0b5cad; --orange: #b85c00;
        --green: #1a7f37; --pink: #bf3989; }
  @media (prefers-color-scheme: dark) {
    svg { --paper: #1c2230; --ink: #e6edf3; --faint: #a3adba; --grey: #636e7f; --blue: #7db8f7; --orange: #f5a65b;
          --green: #6fdd8b; --pink: #ff9bce; }
  }
  text { font: 12px system-ui, sans-serif; fill: var(--faint); }
  text.title { font-size: 13px; font-weight: 600; fill: var(--ink); }
  polyline { fill: none; stroke-linejoin: round; }
  .grid { stroke: var(--faint); opacity: 0.25; }
  .quarter { fill: var(--faint); opacity: 0.09; }
</style>
<rect width="760" height="680" rx="6" style="fill: var(--paper)"/>"""


@dataclass(frozen=True)
class Axis:
    ticks: list[float]
    is_logarithmic: bool

    def y(self, value: float) -> float:
        low, high = self.ticks[0], self.ticks[-1]
        share = math.log(max(value, low) / low, high / low) if self.is_logarithmic else value / high
        return HEIGHT * (1 - share)


def linear_axis(highest: float) -> Axis:
    unit = 10.0 ** math.floor(math.log10(highest / 5))
    step = next(factor * unit for factor in (1, 2, 5, 10) if 5 * factor * unit >= highest)
    return Axis([n * step for n in range(math.ceil(highest / step) + 1)], is_logarithmic=False)


def logarithmic_axis(highest: float) -> Axis:
    return Axis([10.0**n for n in range(math.floor(math.log10(highest)) + 2)], is_logarithmic=True)


def text(x: float, y: float, anchor: str, content: str) -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}">{content}</text>'


def legend(labels: dict[str, str]) -> str:
    return "".join(
        f'<tspan dx="16" style="fill: var(--{COLOURS[subject]})">■</tspan> {label}' for subject, label in labels.items()
    )


def thinned(series: list[tuple[float, float]]) -> list[tuple[float, float]]:
    """Averages neighbouring samples, because more points would blur into a band."""
    size = math.ceil(len(series) / POINTS_MAX)
    groups = (series[first : first + size] for first in range(0, len(series), size))
    return [(fmean(seconds for seconds, _ in group), fmean(value for _, value in group)) for group in groups]


def panel(recording: Recording, quantity: str) -> list[str]:
    plan = recording.plan
    curves = {subject: thinned(series) for subject in COLOURS if (series := recording.series(subject, quantity))}
    highest = max([1.0, *(value for series in curves.values() for _, value in series)])
    # An election takes a hundred times as long as a request.
    axis = logarithmic_axis(highest) if quantity == P99 else linear_axis(highest)

    parts = [f'<text class="title" y="-10">{quantity}</text>']
    if quantity == P99:
        parts.append(text(WIDTH - 16, -10, "end", legend({subject: subject for subject in curves})))
    elif trend := trend_of(recording, SURVIVOR, quantity):
        parts.append(text(WIDTH, -10, "end", f"{SURVIVOR}: {trend.change:+.1%}"))

    for quarter in (1, 3):
        parts.append(f'<rect class="quarter" x="{quarter * WIDTH / 4}" width="{WIDTH / 4}" height="{HEIGHT}"/>')
    for quarter in range(5):
        parts.append(text(quarter * WIDTH / 4, HEIGHT + 17, "middle", f"{quarter * plan.minutes / 4:g}"))
    for tick in axis.ticks:
        parts.append(f'<path class="grid" d="M0 {axis.y(tick):.1f}h{WIDTH}"/>')
        parts.append(text(-6, axis.y(tick) + 4, "end", f"{tick:,g}"))

    for subject, series in curves.items():
        points = " ".join(f"{seconds / plan.seconds * WIDTH:.1f},{axis.y(value):.1f}" for seconds, value in series)
        parts.append(f'<polyline style="stroke: var(--{COLOURS[subject]})" points="{points}"/>')
    return parts


def draw(recording: Recording) -> str:
    labels = {
        SURVIVOR: f"{SURVIVOR}, never killed",
        VICTIMS[0]: f"{' and '.join(VICTIMS)}, killed in turn",
        STANDBY: STANDBY,
        BACKUP: BACKUP,
    }
    parts = [HEAD, text(380, 26, "middle", legend(labels))]
    for n, quantity in enumerate(QUANTITIES):
        row, column = divmod(n, 2)
        parts += [
            f'<g transform="translate({54 + 376 * column} {70 + 205 * row})">',
            *panel(recording, quantity),
            "</g>",
        ]
    parts.append(text(380, 666, "middle", "Time in minutes. Percentages compare the means of the shaded quarters."))
    return "\n".join([*parts, "</svg>\n"])
