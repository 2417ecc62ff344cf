"""The terms of a regression, which are the same at all sites, and a site's matrix of them.

Numbers are centred and scaled, so that a column near a million loses no digits. The scale is that
of all rows: sums over the complete rows would differ from Table 1's by the few that are left out.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import numpy as np

from learner.statistics.computation import Computation
from learner.statistics.fixed_point import Floats
from learner.statistics.rows import OTHER, Rows
from learner.statistics.summaries import Moments, moments


@dataclass(frozen=True, slots=True)
class Regressor:
    """One term: whether a `column` has a `level`, or (its number − `centre`) / `scale`."""

    name: str
    column: str
    level: int | None = None
    centre: float = 0.0
    scale: float = 1.0
    unit: str = ""
    reference: str = ""


def usable_columns(
    rows: Rows, names: Sequence[str], least: int, reasons: dict[str, str]
) -> Computation[dict[str, Moments]]:
    """The moments of the columns that can be terms. The others get their `reasons`."""
    counts = yield np.array([(~np.isnan(rows.variables[name].values)).sum() for name in names])
    for name, count in zip(names, counts, strict=True):
        if count < max(1, least):
            reasons[name] = f"under {least} rows have a value" if count else "no site has a value"
    names = [name for name in names if name not in reasons]
    found = dict(zip(names, (yield from moments([rows.variables[n] for n in names])), strict=True))
    for name, one in found.items():
        if math.isnan(one.deviation):
            reasons[name] = "it has numbers too large to total"
    return {name: one for name, one in found.items() if name not in reasons}


def regressors(
    complete: Rows,
    columns: Mapping[str, Moments],
    references: Mapping[str, str],
    least: int,
    reasons: dict[str, str],
    notes: list[str],
) -> Computation[list[Regressor]]:
    """The terms of these columns. A reference that no complete row has gives way to the first value
    that one has. Sites count their values only up to `least`, which is all that matters here."""
    variables = {name: complete.variables[name] for name in columns}
    own = [
        complete.counted(one.places(), len(one.levels))[1] if one.levels else np.zeros(1, np.int64)
        for one in variables.values()
    ]
    total = yield np.minimum(np.concatenate(own), max(1, least))
    counts = np.split(total, np.cumsum([len(one) for one in own])[:-1])
    found, rare = [], []
    for (name, variable), patients in zip(variables.items(), counts, strict=True):
        if not (levels := variable.levels):
            centre, scale = columns[name].mean, columns[name].deviation or 1.0
            unit = "day" if variable.column.kind == "date" else variable.unit
            found.append(Regressor(name, name, None, centre, scale, unit))
            continue
        present = {value: count for value, count in zip(levels, patients, strict=True) if count}
        if len(present) < 2:
            reasons[name] = "all complete rows have the same value"
            continue
        rare += [f"{name}={value}" for value, count in present.items() if count < least]
        reference = references[name] if references.get(name) in present else next(iter(present))
        for level, value in enumerate(levels):
            is_yes = variable.column.kind == "yes/no" and level == 1
            term = name if is_yes else f"{name}={value}"
            if value in present and value != reference:
                found.append(Regressor(term, name, level, reference=reference))
            elif value not in (*present, OTHER):
                reasons[term] = "no complete row has this value"
    if rare:
        notes.append(
            f"Under {least} records have {', '.join(rare)}. Such estimates are unreliable and can"
            " tell of single patients: before you publish, their sites should match them to"
            " other values or declare them missing (gossipd manual matching)."
        )
    return found


def matrix(rows: Rows, terms: Sequence[Regressor], *, has_ones: bool) -> Floats:
    """[rows, terms], after a column of ones if it `has_ones`."""
    x = np.ones((len(rows), has_ones + len(terms)), order="F")
    for at, term in enumerate(terms, has_ones):
        values = rows.variables[term.column].values
        is_number = term.level is None
        x[:, at] = (values - term.centre) / term.scale if is_number else values == term.level
    return x
