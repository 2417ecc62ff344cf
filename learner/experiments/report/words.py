"""Formats numbers and tables as text, for the output of `gossipd lab`."""

from __future__ import annotations

import math
from collections.abc import Sequence


def aligned(rows: Sequence[Sequence[str]]) -> str:
    """Rows of cells with aligned columns."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return "\n".join(
        "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()
        for row in rows
    )


def percent(fraction: float | None) -> str:
    """Format a fraction in percent, without the % sign."""
    return "–" if fraction is None or math.isnan(fraction) else f"{100 * fraction:.1f}"


def number(value: float | None) -> str:
    """Format a number with three significant digits."""
    return "–" if value is None or math.isnan(value) else f"{value:.3g}"
