"""Line charts as SVG, without any library: they are part of the page, and follow its colours."""

from __future__ import annotations

import math
from collections.abc import Callable
from html import escape

from cli.report.document import Chart, Plot

WIDTH, HEIGHT = 460, 210
LEFT, RIGHT, TOP, BOTTOM = 54, 10, 10, 30
TICKS = 4
SIDE, MARGIN = 240, 48  # of a square plot, and left of and below it
COLOURS, DASHES = 4, 3  # of lines, in the page's style


def line_style(number: int) -> str:
    """The classes of a line. Dashes tell lines apart also without colours."""
    return f"line-{number % COLOURS} dash-{number % DASHES}"


def svg(chart: Chart) -> str:
    """The picture. Needs one point at least. A logarithmic axis leaves out values of 0."""
    lines = list(chart.lines.values())
    scale: Callable[[float], float] = float
    if chart.is_logarithmic and any(y > 0 for line in lines for _, y in line):
        lines, scale = [[(x, y) for x, y in line if y > 0] for line in lines], math.log10
    xs, ys = ([point[axis] for line in lines for point in line] for axis in (0, 1))
    x_low, x_high = _span(min(xs), max(xs))
    marks = _decades(min(ys), max(ys)) if scale is math.log10 else ticks(min(ys), max(ys))
    y_low, y_high = _span(scale(min(*ys, marks[0])), scale(max(*ys, marks[-1])))

    def place_x(x: float) -> float:
        return LEFT + (x - x_low) / (x_high - x_low) * (WIDTH - LEFT - RIGHT)

    def place_y(y: float) -> float:
        return HEIGHT - BOTTOM - (scale(y) - y_low) / (y_high - y_low) * (HEIGHT - TOP - BOTTOM)

    parts = [
        f'<svg viewBox="0 0 {WIDTH} {HEIGHT}" role="img">',
        f"<title>{escape(chart.title)}</title>",
    ]
    for mark in marks:
        y = place_y(mark)
        parts.append(
            f'<line class="grid" x1="{LEFT}" x2="{WIDTH - RIGHT}" y1="{y:.1f}" y2="{y:.1f}"/>'
        )
        text = escape(f"{mark:g}{chart.unit}")
        parts.append(f'<text x="{LEFT - 6}" y="{y + 4:.1f}" text-anchor="end">{text}</text>')
    for mark in ticks(x_low, x_high):
        if mark == int(mark) and x_low <= mark <= x_high:
            x = place_x(mark)
            parts.append(
                f'<text x="{x:.1f}" y="{HEIGHT - 10}" text-anchor="middle">{mark:g}</text>'
            )
    for number, line in enumerate(lines):
        path = " ".join(f"{place_x(x):.1f},{place_y(y):.1f}" for x, y in line)
        style = f'class="line {line_style(number)}"'
        if len(line) == 1:
            left, _, top = path.partition(",")
            parts.append(f'<circle {style} cx="{left}" cy="{top}" r="2.5"/>')
        else:
            parts.append(f'<polyline {style} points="{path}"/>')
    return "".join([*parts, "</svg>"])


def square_svg(plot: Plot) -> str:
    """The picture of a plot. Both axes have the same scale."""
    left, right, top, bottom = MARGIN, MARGIN + SIDE, TOP, TOP + SIDE

    def place(x: float, y: float) -> tuple[str, str]:
        return f"{left + x * SIDE:.1f}", f"{bottom - y * SIDE:.1f}"

    parts = [
        f'<svg class="square" viewBox="0 0 {right + RIGHT} {bottom + MARGIN}" role="img">',
        f"<title>{escape(plot.title)}</title>",
    ]
    for mark in (0, 0.2, 0.4, 0.6, 0.8, 1):
        x, y = place(mark, mark)
        parts += [
            f'<line class="grid" x1="{left}" x2="{right}" y1="{y}" y2="{y}"/>',
            f'<line class="grid" x1="{x}" x2="{x}" y1="{top}" y2="{bottom}"/>',
            f'<text x="{left - 6}" y="{y}" dy="4" text-anchor="end">{mark:g}</text>',
            f'<text x="{x}" y="{bottom + 16}" text-anchor="middle">{mark:g}</text>',
        ]
    across, up = map(escape, plot.axes)
    parts += [
        f'<text x="{left + SIDE / 2}" y="{bottom + 36}" text-anchor="middle">{across}</text>',
        f'<text transform="translate(14 {top + SIDE / 2}) rotate(-90)" text-anchor="middle">'
        f"{up}</text>",
        f'<line class="diagonal" x1="{left}" y1="{bottom}" x2="{right}" y2="{top}"/>',
    ]
    for number, line in enumerate(plot.lines.values()):
        places, style = [place(x, y) for x, y in line], f'class="line {line_style(number)}"'
        parts.append(f'<polyline {style} points="{" ".join(map(",".join, places))}"/>')
        if plot.has_marks:
            parts += [f'<circle {style} cx="{x}" cy="{y}" r="3"/>' for x, y in places]
    return "".join([*parts, "</svg>"])


def ticks(low: float, high: float) -> list[float]:
    """About TICKS round numbers from `low` or below to `high` or above."""
    low, high = _span(low, high)
    rough = (high - low) / TICKS
    power = 10.0 ** math.floor(math.log10(rough))
    step = next(power * factor for factor in (1, 2, 5, 10) if power * factor >= rough * 0.999)
    first, last = math.floor(low / step + 1e-9), math.ceil(high / step - 1e-9)
    return [round(number * step, 12) for number in range(first, last + 1)]


def _decades(low: float, high: float) -> list[float]:
    """Powers of ten around these values, at most TICKS + 1."""
    first, last = math.floor(math.log10(low)), math.ceil(math.log10(high))
    step = max(1, math.ceil((last - first) / TICKS))
    return [10.0**power for power in range(first, last + step, step)] or [10.0**first]


def _span(low: float, high: float) -> tuple[float, float]:
    """The same limits, apart if they are equal."""
    if high - low > 1e-12 * max(1.0, abs(low), abs(high)):
        return low, high
    margin = abs(low) * 0.1 or 1.0
    return low - margin, high + margin
