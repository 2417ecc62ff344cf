"""Computes the common scale by which each numeric table column is standardized.

Each owner shares two figures for a column: its mean (the *typical* value) and its standard
deviation (the *spread*). This module combines the figures of all owners.

An exact mean before and after a new record would reveal that record. So each owner first rounds
both figures to the first significant digit of the spread, which one record rarely changes.
"""

from __future__ import annotations

import json
import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, replace
from statistics import fmean

from learner.job.columns import Column

# In a smaller table, a single record would change the rounded figures too often.
MIN_ROWS = 200
MAX_FIGURE = 1e150  # the square of a much larger number would overflow

Figures = Mapping[str, Sequence[float]]
"""(mean, spread) for each column. For a column with `log_around`, they describe its logarithms."""


def rounded(mean: float, spread: float) -> tuple[float, float]:
    """Round both numbers to the first significant digit of the spread. A spread of 0 becomes 1."""
    spread = spread or 1.0
    digits = -math.floor(math.log10(spread))
    return round(mean, digits) + 0.0, round(spread, digits)  # adding 0.0 turns -0.0 into 0.0


def read(text: str) -> Figures:
    """Parse and check the figures that another owner has sent as JSON. Raises ValueError."""
    figures = json.loads(text)
    if not isinstance(figures, dict):
        raise ValueError("must be an object")
    for pair in figures.values():
        match pair:
            case [int() | float() as typical, int() | float() as spread]:
                if abs(typical) <= MAX_FIGURE and 0 < spread <= MAX_FIGURE:
                    continue
        raise ValueError("must be pairs of numbers")
    return figures


def agreed(columns: Mapping[str, Column], owners: Iterable[Figures]) -> dict[str, Column]:
    """Return the columns with the combined mean and spread of all owners. Owners have equal
    weight.
    """
    scaled = dict(columns)
    all_figures = list(owners)
    for name, column in columns.items():
        known = [figures[name] for figures in all_figures if name in figures]
        if not known or column.kind not in ("number", "date"):
            continue
        typical = fmean(mean for mean, _ in known)
        # The total variance is the mean variance within owners plus the variance of their means.
        spread = math.sqrt(fmean(s**2 + (mean - typical) ** 2 for mean, s in known))
        mean, rounded_spread = rounded(typical, spread)
        # For a column with only two numbers, the job's spread is their distance, so that the model
        # sees them 1 apart. Keep it, unless other owners' numbers spread more.
        if len(column.levels) == 2:
            rounded_spread = max(rounded_spread, column.spread)
        scaled[name] = replace(column, typical=mean, spread=rounded_spread)
    return scaled


def as_table(columns: Mapping[str, Column]) -> dict[str, dict[str, object]]:
    """Convert columns to the form of a job's `data.columns`, leaving out default values."""
    plain = asdict(Column())
    return {
        name: {
            key: list(value) if isinstance(value, tuple) else value
            for key, value in asdict(column).items()
            if key == "kind" or value != plain[key]
        }
        for name, column in columns.items()
    }
