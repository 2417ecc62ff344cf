"""A report as Markdown. Names and reasons from other machines stay text: nothing in them becomes a
link, a picture or HTML."""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import groupby

from cli.report.document import (
    INDENT,
    Answer,
    Block,
    Chart,
    Code,
    Details,
    Document,
    Items,
    Paragraph,
    Plot,
    Survival,
    Table,
)
from cli.tables import DASH, number

POINTS = 12  # rounds in the table of a chart
_SPECIAL = re.compile(r"([\\`*_{}\[\]<>#|~$&!])")
# What only means something at the beginning of a line: lists, underlined headings.
_FIRST = re.compile(r"^([-+=]|\d+[.)](?=\s|$))")
# A bare address becomes a link without any markup.
_ADDRESS = re.compile(r"(?i)(https?|ftp|mailto|xmpp)(:)|(www)(\.)|(@)")


def write(document: Document) -> str:
    """The whole text."""
    parts = [f"# {escaped(document.title)}", escaped(document.about)]
    for section in document.sections:
        parts += [f"## {escaped(section.title)}", *map(_block, section.blocks)]
    return "\n\n".join(parts) + "\n"


def escaped(text: str) -> str:
    """Text that Markdown shows as it is."""
    marked = _SPECIAL.sub(r"\\\1", " ".join(text.split()))
    plain = _FIRST.sub(lambda found: f"{found[0][:-1]}\\{found[0][-1]}", marked)
    return _ADDRESS.sub(lambda found: _without_link(found[0]), plain)


def _without_link(text: str) -> str:
    """An entity in place of the last character ends the address for programs, not for readers."""
    return f"{text[:-1]}&#{ord(text[-1])};"


def _block(block: Block) -> str:
    match block:
        case Paragraph(text, is_warning):
            return f"> **{escaped(text)}**" if is_warning else escaped(text)
        case Answer(text, figures):
            items = [
                f"{name}: {value}" + f" ({note})" * bool(note) for name, value, note in figures
            ]
            return f"**{escaped(text)}**\n\n{_block(Items(items))}".strip()
        case Items(texts):
            return "\n".join(f"- {escaped(text)}" for text in texts)
        case Details(title, blocks):
            return "\n\n".join([f"### {escaped(title)}", *map(_block, blocks)])
        case Table(head, rows, note):
            return f"{_table(head, rows)}\n\n{escaped(note)}".strip()
        case Survival():
            head = [f"number at risk, by {block.time}", *(f"{time:g}" for time in block.times)]
            return _table(head, [[name, *counts] for name, counts in block.at_risk.items()])
        case Code(text):
            longest = max((len(list(run)) for c, run in groupby(text) if c == "`"), default=0)
            fence = "`" * max(3, longest + 1)
            return f"{fence}toml\n{text}\n{fence}"
        case Chart():
            return _chart(block)
        case Plot():
            return _plot(block)


def _table(head: Sequence[str], rows: Sequence[Sequence[str | None]]) -> str:
    def line(cells: Sequence[str | None]) -> str:
        indent = "&emsp;" * (cells[0] or "").startswith(INDENT)
        return (
            f"| {indent}{' | '.join(DASH if cell is None else escaped(cell) for cell in cells)} |"
        )

    return "\n".join([line(head), f"|{' --- |' * len(head)}", *map(line, rows)])


def _chart(chart: Chart) -> str:
    """The lines as a table: some rounds, evenly spread, with the last one."""
    values = {name: dict(points) for name, points in chart.lines.items()}
    rounds = sorted({x for points in values.values() for x in points})
    step = -(-len(rounds) // POINTS) or 1
    chosen = rounds[::-1][::step][::-1]
    rows = [
        [f"{x:g}", *(_value(points.get(x), chart.unit) for points in values.values())]
        for x in chosen
    ]
    return f"**{escaped(chart.title)}**\n\n{_table(['round', *values], rows)}"


def _plot(plot: Plot) -> str:
    """The lines as a table: of each some points, evenly spread, with both ends."""
    rows = []
    for name, points in plot.lines.items():
        count = min(POINTS, len(points))
        places = (round(n * (len(points) - 1) / max(1, count - 1)) for n in range(count))
        rows += [[name, *(f"{value:.3f}" for value in points[place])] for place in places]
    return f"**{escaped(plot.title)}**\n\n{_table(['model', *plot.axes], rows)}"


def _value(value: float | None, unit: str) -> str | None:
    return None if value is None else f"{number(value)}{unit}"
