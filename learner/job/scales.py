"""Combines the owners' rounded means and spreads into one scale for each numeric column.

An exact mean before and after a new record would give that record away. So each owner's mean and
spread are rounded to the first digit of the spread, which one record rarely changes. No torch.
"""

from __future__ import annotations

import json
import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, replace
from statistics import fmean

from learner.job.columns import Column

# Of a smaller table, one record changes the rounded figures too often.
MIN_ROWS = 200

Figures = Mapping[str, Sequence[float]]
"""The typical number and the spread of each column; with `log_around`, of its logarithms."""


def rounded(mean: float, spread: float) -> tuple[float, float]:
    """Both rounded to the first digit of the spread, which is 1 if all numbers are equal."""
    spread = spread or 1.0
    digits = -math.floor(math.log10(spread))
    return round(mean, digits) + 0.0, round(spread, digits)


def read(text: str) -> Figures:
    """Another owner's figures, as JSON. Raises ValueError."""
    figures = json.loads(text)
    if not isinstance(figures, dict):
        raise ValueError("must be an object")
    for pair in figures.values():
        match pair:
            case [int() | float() as typical, int() | float() as spread]:
                if math.isfinite(typical) and math.isfinite(spread) and spread > 0:
                    continue
        raise ValueError("must be pairs of numbers")
    return figures


def agreed(columns: Mapping[str, Column], owners: Iterable[Figures]) -> dict[str, Column]:
    """The columns with the scale of all owners together, each counted once."""
    scaled = dict(columns)
    shown = list(owners)
    for name, column in columns.items():
        known = [figures[name] for figures in shown if name in figures]
        if not known or column.kind not in ("number", "date"):
            continue
        typical = fmean(mean for mean, _ in known)
        spread = math.sqrt(fmean(s**2 + (mean - typical) ** 2 for mean, s in known))
        mean, width = rounded(typical, spread)
        if len(column.levels) == 2:  # they stay 1 apart, unless others have more numbers
            width = max(width, column.spread)
        scaled[name] = replace(column, typical=mean, spread=width)
    return scaled


def as_table(columns: Mapping[str, Column]) -> dict[str, dict[str, object]]:
    """The columns as `data.columns` of a job has them, without defaults."""
    plain = asdict(Column())
    return {
        name: {
            key: list(value) if isinstance(value, tuple) else value
            for key, value in asdict(column).items()
            if key == "kind" or value != plain[key]
        }
        for name, column in columns.items()
    }
