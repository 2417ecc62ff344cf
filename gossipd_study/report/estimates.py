"""Draws estimates with their confidence intervals as SVG: forest plots and survival curves.

A forest plot is one more column of an HTML table. Each row gets its own small SVG, with a dot for
the estimate and a line for its interval. Positions are percentages of the column's width, so the
rows line up with the axis in the table's head. The page's style sheet gives all colours.
"""

from __future__ import annotations

import math
from html import escape

from gossipd_study.report.curves import line_style, ticks
from gossipd_study.report.document import Forest, Survival

MARGIN_PERCENT = 8  # on each side of a forest plot
MAX_RATIO = 100.0  # on its axis; one huge interval must not squeeze all others

# The width of a survival plot, and the edges of its plotting area, in SVG units.
WIDTH = 720
LEFT = 150
RIGHT = 690
TOP = 10
BOTTOM = 230
LINE_HEIGHT = 16  # of the text below it
MAX_NAME_LENGTH = 20  # of a curve, in characters


def forest_cells(forest: Forest) -> tuple[str, list[str]]:
    """Draw a forest plot; return the SVG of its axis, and one SVG for each row of the table."""
    no_effect = 1.0 if forest.is_ratio else 0.0
    values = [no_effect]
    for span in forest.spans:
        if span:
            values.extend(span)
    choose_ticks = _ratio_ticks if forest.is_ratio else ticks
    axis_ticks = choose_ticks(min(values), max(values))
    first = axis_ticks[0]
    last = axis_ticks[-1]

    def x(value: float) -> str:
        value = min(max(value, first), last)
        if forest.is_ratio:
            share = math.log(value / first) / math.log(last / first)
        else:
            share = (value - first) / (last - first)
        return f"{MARGIN_PERCENT + (100 - 2 * MARGIN_PERCENT) * share:.1f}%"

    def label(value: float, text: str) -> str:
        return f'<text x="{x(value)}" y="50%" dy="4" text-anchor="middle">{text}</text>'

    rows = []
    for span in forest.spans:
        row = f'<line class="null" x1="{x(no_effect)}" x2="{x(no_effect)}" y2="100%"/>'
        if span:
            estimate, low, high = span
            row += f'<line class="line" x1="{x(low)}" x2="{x(high)}" y1="50%" y2="50%"/>'
            if first <= estimate <= last:
                row += f'<circle cx="{x(estimate)}" cy="50%" r="3.5"/>'
            # An arrow shows that the interval goes on beyond the axis.
            if low < first:
                row += label(first, "◀")
            if high > last:
                row += label(last, "▶")
        rows.append(f'<svg class="line-0" aria-hidden="true">{row}</svg>')
    axis = "".join(label(tick, f"{tick:g}") for tick in axis_ticks)
    return f"<svg>{axis}</svg>", rows


def _ratio_ticks(low: float, high: float) -> list[float]:
    """Return powers of two, or of ten for a wide range, with at least one on each side of 1."""
    low = max(low, 1 / MAX_RATIO)
    high = min(high, MAX_RATIO)
    is_narrow = high / low <= 16
    base = 2.0 if is_narrow else 10.0
    log = math.log2 if is_narrow else math.log10
    first_power = min(-1, math.floor(log(low)))
    last_power = max(1, math.ceil(log(high)))
    return [base**power for power in range(first_power, last_power + 1)]


def survival_svg(plot: Survival) -> str:
    """Draw survival curves with their confidence bands, and the numbers at risk below them.

    Straight lines join the points. A step curve brings its corners as points."""
    all_times = list(plot.times)
    for line in plot.lines.values():
        all_times += [time for time, *_ in line]
    end = max(all_times) or 1.0

    def x(time: float) -> float:
        return round(LEFT + time / end * (RIGHT - LEFT), 1)

    def y(share: float) -> float:
        return round(BOTTOM - share * (BOTTOM - TOP), 1)

    def text(left: float, top: float, words: str, anchor: str = "middle") -> str:
        return f'<text x="{left}" y="{top}" text-anchor="{anchor}">{escape(words)}</text>'

    at_risk_top = BOTTOM + 3 * LINE_HEIGHT
    parts = [
        f'<svg viewBox="0 0 {WIDTH} {at_risk_top + LINE_HEIGHT * len(plot.lines) + 6}" role="img">',
        f"<title>{escape(plot.title)}</title>",
        *(text(x(time), BOTTOM + LINE_HEIGHT, f"{time:g}") for time in plot.times),
        text((LEFT + RIGHT) / 2, BOTTOM + 2 * LINE_HEIGHT, plot.time),
        text(0, at_risk_top, "Number at risk", "start"),
    ]
    for share in (0, 0.25, 0.5, 0.75, 1):
        parts.append(f'<path class="grid" d="M{LEFT} {y(share)}H{RIGHT}"/>')
        parts.append(text(LEFT - 8, y(share) + 4, f"{100 * share:g} %", "end"))
    for number, (name, line) in enumerate(plot.lines.items()):
        curve = []
        lower_edge = []
        upper_edge = []
        dots = []
        for time, survival, low, high in line:
            curve.append(f"{x(time)},{y(survival)}")
            lower_edge.append(f"{x(time)},{y(low)}")
            upper_edge.append(f"{x(time)},{y(high)}")
            dots.append(f'<circle cx="{x(time)}" cy="{y(survival)}" r="3"/>')
            dots.append(f'<polyline class="bar" points="{lower_edge[-1]} {upper_edge[-1]}"/>')
        if plot.has_marks:  # nothing is known between the points
            drawing = [f'<polyline class="line faint" points="{" ".join(curve)}"/>', *dots]
        else:
            band = lower_edge + upper_edge[::-1]
            drawing = [
                f'<polygon points="{" ".join(band)}"/>',
                f'<polyline class="line" points="{" ".join(curve)}"/>',
            ]
        at_risk = zip(plot.times, plot.at_risk[name], strict=True)
        top = at_risk_top + LINE_HEIGHT * (number + 1)
        short_name = name if len(name) <= MAX_NAME_LENGTH else f"{name[: MAX_NAME_LENGTH - 1]}…"
        parts += [
            f'<g class="{line_style(number)}">',
            *drawing,
            text(0, top, short_name, "start"),
            *(text(x(time), top, count) for time, count in at_risk),
            "</g>",
        ]
    return "".join([*parts, "</svg>"])
