"""Draws the report's line charts as SVG: metrics over the rounds, and square plots such as ROC.

The SVG is written without a library, and is embedded in the HTML page, whose style sheet gives it
its colours. Lengths are in SVG units, and y grows downwards.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from html import escape

from gossipd_study.report.document import Chart, Plot

# The size of a chart, and the margins around its plotting area.
WIDTH = 460
HEIGHT = 210
LEFT = 54
RIGHT = 10
TOP = 10
BOTTOM = 30

TICKS = 4  # about so many on an axis
SIDE = 240  # of a square plot
MARGIN = 48  # left of and below a square plot
# How many colours and dash patterns the page's style sheet has.
COLOURS = 4
DASHES = 3


def line_style(number: int) -> str:
    """Return the CSS classes of the n-th line. Dashes tell lines apart also without colours."""
    return f"line-{number % COLOURS} dash-{number % DASHES}"


def svg(chart: Chart) -> str:
    """Draw a chart that has at least one point. A logarithmic axis leaves out values <= 0."""
    lines = list(chart.lines.values())
    scale: Callable[[float], float] = float  # the identity, for a linear axis
    is_logarithmic = chart.is_logarithmic and any(y > 0 for line in lines for _, y in line)
    if is_logarithmic:
        lines = [[(x, y) for x, y in line if y > 0] for line in lines]
        scale = math.log10

    xs = [x for line in lines for x, _ in line]
    ys = [y for line in lines for _, y in line]
    x_low, x_high = _axis_limits(min(xs), max(xs))
    y_ticks = _logarithmic_ticks(min(ys), max(ys)) if is_logarithmic else ticks(min(ys), max(ys))
    y_low, y_high = _axis_limits(scale(min(*ys, y_ticks[0])), scale(max(*ys, y_ticks[-1])))

    def place_x(x: float) -> float:
        return LEFT + (x - x_low) / (x_high - x_low) * (WIDTH - LEFT - RIGHT)

    def place_y(y: float) -> float:
        return HEIGHT - BOTTOM - (scale(y) - y_low) / (y_high - y_low) * (HEIGHT - TOP - BOTTOM)

    parts = [
        f'<svg viewBox="0 0 {WIDTH} {HEIGHT}" role="img">',
        f"<title>{escape(chart.title)}</title>",
    ]
    for tick in y_ticks:
        y = place_y(tick)
        parts.append(
            f'<line class="grid" x1="{LEFT}" x2="{WIDTH - RIGHT}" y1="{y:.1f}" y2="{y:.1f}"/>'
        )
        text = escape(f"{tick:g}{chart.unit}")
        parts.append(f'<text x="{LEFT - 6}" y="{y + 4:.1f}" text-anchor="end">{text}</text>')
    for tick in ticks(x_low, x_high):
        if tick == int(tick) and x_low <= tick <= x_high:  # rounds are whole numbers
            x = place_x(tick)
            parts.append(
                f'<text x="{x:.1f}" y="{HEIGHT - 10}" text-anchor="middle">{tick:g}</text>'
            )
    for number, line in enumerate(lines):
        style = f'class="line {line_style(number)}"'
        if len(line) == 1:
            x, y = line[0]
            parts.append(f'<circle {style} cx="{place_x(x):.1f}" cy="{place_y(y):.1f}" r="2.5"/>')
        else:
            path = " ".join(f"{place_x(x):.1f},{place_y(y):.1f}" for x, y in line)
            parts.append(f'<polyline {style} points="{path}"/>')
    return "".join([*parts, "</svg>"])


def square_svg(plot: Plot) -> str:
    """Draw a plot with two equal axes, with a grid and the diagonal."""
    left = MARGIN
    right = MARGIN + SIDE
    top = TOP
    bottom = TOP + SIDE
    marks = [0, 0.2, 0.4, 0.6, 0.8, 1] if plot.span == (0, 1) else ticks(*plot.span)
    scale = SIDE / (marks[-1] - marks[0])

    def place(x: float, y: float) -> tuple[str, str]:
        return f"{left + (x - marks[0]) * scale:.1f}", f"{bottom - (y - marks[0]) * scale:.1f}"

    parts = [
        f'<svg class="square" viewBox="0 0 {right + RIGHT} {bottom + MARGIN}" role="img">',
        f"<title>{escape(plot.title)}</title>",
    ]
    for tick in marks:
        x, y = place(tick, tick)
        parts += [
            f'<line class="grid" x1="{left}" x2="{right}" y1="{y}" y2="{y}"/>',
            f'<line class="grid" x1="{x}" x2="{x}" y1="{top}" y2="{bottom}"/>',
            f'<text x="{left - 6}" y="{y}" dy="4" text-anchor="end">{tick:g}</text>',
            f'<text x="{x}" y="{bottom + 16}" text-anchor="middle">{tick:g}</text>',
        ]
    x_title, y_title = map(escape, plot.axes)
    parts += [
        f'<text x="{left + SIDE / 2}" y="{bottom + 36}" text-anchor="middle">{x_title}</text>',
        f'<text transform="translate(14 {top + SIDE / 2}) rotate(-90)" text-anchor="middle">'
        f"{y_title}</text>",
        f'<line class="diagonal" x1="{left}" y1="{bottom}" x2="{right}" y2="{top}"/>',
    ]
    for number, line in enumerate(plot.lines.values()):
        positions = [place(x, y) for x, y in line]
        style = f'class="line {line_style(number)}"'
        path = " ".join(f"{x},{y}" for x, y in positions)
        parts.append(f'<polyline {style} points="{path}"/>')
        if plot.has_marks:
            parts += [f'<circle {style} cx="{x}" cy="{y}" r="3"/>' for x, y in positions]
    return "".join([*parts, "</svg>"])


def ticks(low: float, high: float) -> list[float]:
    """Return about TICKS round numbers from `low` or below to `high` or above."""
    low, high = _axis_limits(low, high)
    rough_step = (high - low) / TICKS
    power = 10.0 ** math.floor(math.log10(rough_step))
    # The small tolerances keep rounding errors from adding a tick or widening the step.
    step = next(power * factor for factor in (1, 2, 5, 10) if power * factor >= rough_step * 0.999)
    first = math.floor(low / step + 1e-9)
    last = math.ceil(high / step - 1e-9)
    return [round(number * step, 12) for number in range(first, last + 1)]


def _logarithmic_ticks(low: float, high: float) -> list[float]:
    """Return at most TICKS + 1 powers of ten, from `low` or below to `high` or above."""
    first = math.floor(math.log10(low))
    last = math.ceil(math.log10(high))
    step = max(1, math.ceil((last - first) / TICKS))
    return [10.0**power for power in range(first, last + step, step)] or [10.0**first]


def _axis_limits(low: float, high: float) -> tuple[float, float]:
    """Return the limits of an axis, moved apart if they are equal."""
    if high - low > 1e-12 * max(1.0, abs(low), abs(high)):
        return low, high
    margin = abs(low) * 0.1 or 1.0
    return low - margin, high + margin
