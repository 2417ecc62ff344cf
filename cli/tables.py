"""Formats tables, durations, sizes and percentages as plain text."""

from __future__ import annotations

import re
import time
from collections.abc import Sequence
from typing import Any

from gossipd.quantities import MAX_FRACTION, data_size

# Shown for a cell that is None.
DASH = "–"
# A number, alone or with a unit after a space.
NUMBER = re.compile(r"[-+]?\d+(\.\d+)?(e[-+]?\d+)?(\s|$)")


def table(head: Sequence[str], rows: Sequence[Sequence[Any]]) -> str:
    """Format a table with aligned columns. Numeric columns are right-aligned."""
    cells = [[DASH if cell is None else str(cell) for cell in row] for row in rows]
    widths = [max(len(row[i]) for row in [list(head), *cells]) for i in range(len(head))]
    right = [bool(rows) and all(is_numeric(row[i]) for row in rows) for i in range(len(head))]

    def line(row: Sequence[str]) -> str:
        parts = (
            cell.rjust(width) if numeric else cell.ljust(width)
            for cell, width, numeric in zip(row, widths, right, strict=True)
        )
        return "  ".join(parts).rstrip()

    return "\n".join([line(list(head)), *(line(row) for row in cells)])


def pairs(items: Sequence[tuple[str, Any]]) -> str:
    """Format aligned lines of 'name  value'. Lines with None or '' are left out."""
    shown = [(name, value) for name, value in items if value not in (None, "")]
    width = max((len(name) for name, _ in shown), default=0)
    return "\n".join(f"{name.ljust(width)}  {value}" for name, value in shown)


def percent(value: float | None) -> str | None:
    """A fraction as a percentage with one decimal. A value above 1 is shown as it is: a script may
    report its accuracy on another scale."""
    if value is None or value > MAX_FRACTION:
        return number(value)
    return f"{100 * value:.1f} %"


def number(value: float | None, digits: int = 4) -> str | None:
    """A number with a few significant digits."""
    return None if value is None else f"{value:.{digits}g}"


def size(count: float | None) -> str | None:
    """Bytes with a suitable unit."""
    return None if count is None else data_size(count)


def clock(at: float) -> str:
    """Unix time as local wall-clock time."""
    return time.strftime("%H:%M:%S", time.localtime(at))


def moment(at: float) -> str:
    """Unix time as local date and time."""
    return time.strftime("%Y-%m-%d %H:%M", time.localtime(at))


def is_numeric(cell: Any) -> bool:
    """Whether a cell has a number, perhaps with a unit, or nothing."""
    if cell is None or isinstance(cell, (int, float)):
        return True
    return bool(NUMBER.match(str(cell)))
