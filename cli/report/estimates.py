"""Estimates with their intervals as SVG: the rows of a forest plot, and survival curves."""

from __future__ import annotations

import math
from html import escape

from cli.report.curves import line_style, ticks
from cli.report.document import Forest, Survival

WIDEST = 100.0  # ratio on the axis; one huge interval must not squeeze all others
LEFT, RIGHT, TOP, BOTTOM, WIDTH = 150, 690, 10, 230, 720  # of survival curves
ROW, LONGEST_NAME = 16, 20  # of the numbers at risk


def forest_cells(forest: Forest) -> tuple[str, list[str]]:
    """The axis, and a picture for each row of the table. An arrow ends an interval that is cut."""
    null = float(forest.is_ratio)
    values = [null, *(value for span in forest.spans if span for value in span)]
    marks = (_ratio_marks if forest.is_ratio else ticks)(min(values), max(values))
    first, last = marks[0], marks[-1]

    def place(value: float) -> str:
        value = min(max(value, first), last)
        share = (value - first) / (last - first)
        if forest.is_ratio:
            share = math.log(value / first) / math.log(last / first)
        return f"{8 + 84 * share:.1f}%"

    def text(value: float, words: str) -> str:
        return f'<text x="{place(value)}" y="50%" dy="4" text-anchor="middle">{words}</text>'

    rows = []
    for span in forest.spans:
        row = f'<line class="null" x1="{place(null)}" x2="{place(null)}" y2="100%"/>'
        if span:
            middle, low, high = map(place, span)
            row += f'<line class="line" x1="{low}" x2="{high}" y1="50%" y2="50%"/>'
            row += f'<circle cx="{middle}" cy="50%" r="3.5"/>' * (first <= span[0] <= last)
            row += text(first, "◀") * (span[1] < first) + text(last, "▶") * (span[2] > last)
        rows.append(f'<svg class="line-0" aria-hidden="true">{row}</svg>')
    return f"<svg>{''.join(text(mark, f'{mark:g}') for mark in marks)}</svg>", rows


def _ratio_marks(low: float, high: float) -> list[float]:
    """Powers of two, or of ten, on both sides of 1."""
    low, high = max(low, 1 / WIDEST), min(high, WIDEST)
    base, log = (2.0, math.log2) if high / low <= 16 else (10.0, math.log10)
    powers = range(min(-1, math.floor(log(low))), max(1, math.ceil(log(high))) + 1)
    return [base**power for power in powers]


def survival_svg(plot: Survival) -> str:
    """Straight lines join the points: steps would claim times of events that are withheld."""
    end = max([*plot.times, *(one[0] for line in plot.lines.values() for one in line)]) or 1.0

    def x(time: float) -> float:
        return round(LEFT + time / end * (RIGHT - LEFT), 1)

    def y(share: float) -> float:
        return round(BOTTOM - share * (BOTTOM - TOP), 1)

    def text(left: float, top: float, words: str, anchor: str = "middle") -> str:
        return f'<text x="{left}" y="{top}" text-anchor="{anchor}">{escape(words)}</text>'

    below = BOTTOM + 3 * ROW
    parts = [
        f'<svg viewBox="0 0 {WIDTH} {below + ROW * len(plot.lines) + 6}" role="img">',
        f"<title>{escape(plot.title)}</title>",
        *(text(x(time), BOTTOM + ROW, f"{time:g}") for time in plot.times),
        text((LEFT + RIGHT) / 2, BOTTOM + 2 * ROW, plot.time),
        text(0, below, "Number at risk", "start"),
    ]
    for share in (0, 0.25, 0.5, 0.75, 1):
        parts.append(f'<path class="grid" d="M{LEFT} {y(share)}H{RIGHT}"/>')
        parts.append(text(LEFT - 8, y(share) + 4, f"{100 * share:g} %", "end"))
    for number, (name, line) in enumerate(plot.lines.items()):
        curve, low, high = ([f"{x(one[0])},{y(one[at])}" for one in line] for at in (1, 2, 3))
        top = below + ROW * (number + 1)
        short = name if len(name) <= LONGEST_NAME else f"{name[: LONGEST_NAME - 1]}…"
        parts += [
            f'<g class="{line_style(number)}">',
            f'<polygon points="{" ".join(low + high[::-1])}"/>',
            f'<polyline class="line" points="{" ".join(curve)}"/>',
            *(f'<circle cx="{x(one[0])}" cy="{y(one[1])}" r="2"/>' for one in line),
            text(0, top, short, "start"),
            *(text(x(t), top, n) for t, n in zip(plot.times, plot.at_risk[name], strict=True)),
            "</g>",
        ]
    return "".join([*parts, "</svg>"])
