"""Draws horizontal bars for two systems as SVG, in the colours of the manual's other images."""

from dataclasses import dataclass
from html import escape

WIDTH = 760
MARGIN = 20
# The labels of the rows end here, and the bars begin.
AXIS_X = 250
BAR_LENGTH_MAX = 410
BAR_HEIGHT = 13
ROW_HEIGHT = 38
LEGEND_WIDTH = 210
SIDES = ("own", "other")

STYLE = """\
<style>
  text { font-family: system-ui, sans-serif; font-size: 12px; fill: #1f2328; }
  .title { font-size: 15px; font-weight: 600; }
  .heading { font-size: 13px; font-weight: 600; }
  .paper { fill: #f6f8fa; }
  .own { fill: #0b5cad; }
  .other { fill: #a9b2bd; }
  @media (prefers-color-scheme: dark) {
    text { fill: #e6edf3; }
    .paper { fill: #1c2230; }
    .own { fill: #7db8f7; }
    .other { fill: #636e7f; }
  }
</style>"""


@dataclass(frozen=True)
class Bar:
    value: float
    label: str


# The bars of both systems, by the label of their row. All bars of a panel share one linear scale that starts at zero.
Panel = dict[str, list[Bar]]


def draw_panel(heading: str, panel: Panel, top: int) -> list[str]:
    highest = max(bar.value for bars in panel.values() for bar in bars) or 1
    parts = [f'<text class="heading" x="{MARGIN}" y="{top}">{escape(heading)}</text>']

    for row, (label, bars) in enumerate(panel.items()):
        y = top + 12 + row * ROW_HEIGHT
        parts.append(f'<text x="{AXIS_X - 10}" y="{y + 18}" text-anchor="end">{escape(label)}</text>')
        for side, bar in zip(SIDES, bars, strict=True):
            length = BAR_LENGTH_MAX * bar.value / highest
            parts.append(f'<rect class="{side}" x="{AXIS_X}" y="{y}" width="{length:.1f}" height="{BAR_HEIGHT}"/>')
            parts.append(f'<text x="{AXIS_X + length + 6:.0f}" y="{y + 11}">{escape(bar.label)}</text>')
            y += BAR_HEIGHT + 2
    return parts


def draw(title: str, systems: list[str], panels: dict[str, Panel]) -> str:
    """Returns an image with the panels below each other. The keys of `panels` are their headings."""
    parts = [f'<text class="title" x="{MARGIN}" y="30">{escape(title)}</text>']
    for n, (side, system) in enumerate(zip(SIDES, systems, strict=True)):
        x = AXIS_X + n * LEGEND_WIDTH
        parts.append(f'<rect class="{side}" x="{x}" y="44" width="{BAR_HEIGHT}" height="{BAR_HEIGHT}"/>')
        parts.append(f'<text x="{x + BAR_HEIGHT + 6}" y="55">{escape(system)}</text>')

    top = 84
    for heading, panel in panels.items():
        parts += draw_panel(heading, panel, top)
        top += len(panel) * ROW_HEIGHT + 32

    height = top - 12
    size = f'width="{WIDTH}" height="{height}"'
    head = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" {size} role="img">',
        f"<title>{escape(title)}</title>",
        STYLE,
        f'<rect class="paper" {size} rx="6"/>',
    ]
    return "\n".join([*head, *parts, "</svg>\n"])
