"""Chooses the terms of a regression, and builds a site's design matrix from them.

A numeric column gives one term. A categorical column gives an indicator term for each of its levels
except the reference level. All sites need the same terms, so the choice rests on totals.

Numbers are centred and scaled, so that a column near a million loses no digits. The scale is that
of all rows: sums over only the complete rows could be subtracted from those of Table 1, and would
then reveal the few incomplete rows.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import numpy as np

from gossipd.messages import Message
from gossipd_study.statistics.computation import Computation, Integers, totals_of_counts
from gossipd_study.statistics.fixed_point import Floats
from gossipd_study.statistics.rows import OTHER, Rows, Variable
from gossipd_study.statistics.summaries import Moments, moments


@dataclass(frozen=True, slots=True)
class Regressor:
    """One term: the indicator of a `level` of a `column`, or (its number − `centre`) / `scale`."""

    name: str
    column: str
    level: int | None = None  # an index into the column's levels; None for a number
    centre: float = 0.0
    scale: float = 1.0
    unit: str = ""
    reference: str = ""  # the level with which an indicator is compared


def usable_columns(
    rows: Rows, names: Sequence[str], min_records: int, not_estimated: dict[str, str]
) -> Computation[dict[str, Moments]]:
    """Return the mean and standard deviation, over all sites, of each usable column.

    The other columns are added to `not_estimated`, with the reason."""
    value_counts = yield np.array([len(rows.variables[name].known_values()) for name in names])
    for name, count in zip(names, value_counts, strict=True):
        if count == 0:
            not_estimated[name] = "no site has a value"
        elif count < min_records:
            not_estimated[name] = f"under {min_records} rows have a value"

    candidates = [name for name in names if name not in not_estimated]
    all_moments = yield from moments([rows.variables[name] for name in candidates])
    usable = {}
    for name, column_moments in zip(candidates, all_moments, strict=True):
        if math.isnan(column_moments.deviation):
            not_estimated[name] = "it has numbers too large to total"
        else:
            usable[name] = column_moments
    return usable


def regressors(
    complete: Rows,
    columns: Mapping[str, Moments],
    references: Mapping[str, str],
    min_records: int,
    not_estimated: dict[str, str],
    notes: list[Message],
) -> Computation[list[Regressor]]:
    """Return the terms for the usable `columns`, given this site's `complete` rows.

    `references` are the job's reference levels by column. Omitted terms are added to
    `not_estimated`, and a warning about rare levels to `notes`."""
    own_counts = [_capped_patients_by_level(complete, name, min_records) for name in columns]
    capped_totals = yield from totals_of_counts(*own_counts)

    terms = []
    rare_levels = []
    for name, patients in zip(columns, capped_totals, strict=True):
        variable = complete.variables[name]
        if not variable.levels:  # a numeric column
            unit = "day" if variable.column.kind == "date" else variable.unit
            scale = columns[name].deviation or 1.0
            terms.append(Regressor(name, name, centre=columns[name].mean, scale=scale, unit=unit))
            continue
        present = {
            value: count for value, count in zip(variable.levels, patients, strict=True) if count
        }
        if len(present) < 2:
            not_estimated[name] = "all complete rows have the same value"
            continue
        rare_levels += [
            f"{name}={value}" for value, count in present.items() if count < min_records
        ]
        # Take the job's reference level if any site has it, or else the first that occurs.
        reference = references[name] if references.get(name) in present else next(iter(present))
        terms += _indicator_terms(name, variable, list(present), reference, not_estimated)

    if rare_levels:
        warning = (
            f"Under {min_records} records have {', '.join(rare_levels)}. Such estimates are"
            " unreliable and can tell of single patients: before you publish, their sites should"
            " match them to other values or declare them missing"
        )
        notes.append(Message(f"{warning} (gossipd manual matching).", page=f"{warning}."))
    return terms


def _capped_patients_by_level(rows: Rows, name: str, min_records: int) -> Integers:
    """Count this site's patients at each level of a column; a numeric column gets one zero.

    Counts stop at `min_records`. That is enough to find absent and rare levels, and reveals
    less."""
    variable = rows.variables[name]
    if not variable.levels:
        return np.zeros(1, np.int64)
    _, patients = rows.count_by_cell(variable.level_indices(), len(variable.levels))
    capped: Integers = np.minimum(patients, max(1, min_records))
    return capped


def _indicator_terms(
    name: str, variable: Variable, present: list[str], reference: str, not_estimated: dict[str, str]
) -> list[Regressor]:
    """Return a term for each level that is `present` at some site, except the reference."""
    terms = []
    for level, value in enumerate(variable.levels):
        is_yes = variable.column.kind == "yes/no" and level == 1
        term_name = name if is_yes else f"{name}={value}"
        if value in present and value != reference:
            terms.append(Regressor(term_name, name, level, reference=reference))
        elif value not in present and value != OTHER:  # the catch-all level may well be empty
            not_estimated[term_name] = "no complete row has this value"
    return terms


def matrix(rows: Rows, terms: Sequence[Regressor], *, has_intercept: bool) -> Floats:
    """Build the design matrix [rows, terms]. If it `has_intercept`, a column of ones is first."""
    first_term = 1 if has_intercept else 0
    x = np.ones((len(rows), first_term + len(terms)), order="F")
    for index, term in enumerate(terms, first_term):
        values = rows.variables[term.column].values
        if term.level is None:
            x[:, index] = (values - term.centre) / term.scale
        else:
            x[:, index] = values == term.level
    return x
