"""Table 1: each column over all sites, in all rows and by outcome, with a test of the difference.

The counts come first. The sites then total only those numbers whose summary may be shown.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace

import numpy as np
from scipy import special

from learner.metadata.statistics import Count, Described, Summary, TableOne
from learner.statistics.computation import Computation, Integers
from learner.statistics.figures import is_small, rounded, withheld_lines
from learner.statistics.fixed_point import Floats
from learner.statistics.rows import OTHER, Rows, Variable
from learner.statistics.summaries import Moments, moments, quartiles

LEAST_EXPECTED = 5  # rows in a cell, for the chi-squared test (Cochran, 1954)
NO_TEST = ("", None)

Test = tuple[str, float | None]  # its name and p
Summaries = dict[int, tuple[Moments, Floats]]  # with the quartiles, by group; 0 is all rows


def table_one(
    rows: Rows, outcome: str, least: int, notes: list[str], *, is_grouped: bool
) -> Computation[TableOne]:
    """Of all the rows' columns. Rows that are grouped by patient get no tests."""
    groups, records, parts = yield from _groups(rows, outcome, least, notes)
    names = [name for name, one in rows.variables.items() if name != outcome or not one.levels]
    tables = yield from _counts(parts, names)
    numeric = {name: t for name, t in tables.items() if _is_number(rows.variables[name], t, least)}
    summaries = yield from _summaries(parts, numeric, least, notes)
    columns = []
    for name, table in tables.items():
        variable = rows.variables[name]
        if name in numeric:
            one = _of_numbers(name, variable.unit, table, summaries[name], least)
        else:
            one = _of_values(name, _by_level(variable), table, least)
        has_test = not is_grouped and not variable.column.predict
        columns.append(one if has_test else replace(one, test="", p=None))
    if is_grouped and len(groups) > 1:
        notes.append("Table 1 counts rows. It has no tests, because rows of one id are dependent.")
    return TableOne(outcome, groups, records, columns)


def _groups(
    rows: Rows, outcome: str, least: int, notes: list[str]
) -> Computation[tuple[list[str], list[int], list[Rows]]]:
    """The names, total rows and own rows of the table's groups."""
    by = _by_level(rows.variables[outcome])
    counts, patients = (yield rows.counted(by.places(), len(by.levels)).ravel()).reshape(2, -1)
    present = np.flatnonzero(counts).tolist()
    if is_small(patients, least).any():
        notes.append(f"Table 1 is not divided: a value of {outcome} has under {least} records.")
        present = []
    present = present if len(present) > 1 else []
    return (
        ["all", *(by.levels[at] for at in present)],
        [int(counts.sum()), *counts[present].tolist()],
        [rows, *(rows.only(by.values == at) for at in present)],
    )


def _by_level(variable: Variable) -> Variable:
    """The mean of two different numbers tells their counts, so they are a category. All other
    numbers are one level."""
    if len(variable.column.levels) > 2:
        variable = replace(variable, column=replace(variable.column, levels=()))
    return variable.as_category()


def _is_number(variable: Variable, table: Integers, least: int) -> bool:
    are_two = len(variable.column.levels) in (1, 2) and table[1, -2, 0] < max(1, least)
    return not variable.levels and not are_two


def _counts(parts: Sequence[Rows], names: Sequence[str]) -> Computation[dict[str, Integers]]:
    """For each column [rows and patients, levels and missing, groups]."""

    def counted(part: Rows, name: str) -> Integers:
        variable = _by_level(part.variables[name])
        return part.counted(variable.places(), len(variable.levels) + 1)

    if not names:
        return {}
    own = [np.stack([counted(part, name) for part in parts], -1) for name in names]
    total = (yield np.concatenate(own, 1).ravel()).reshape(2, -1, len(parts))
    ends = np.cumsum([table.shape[1] for table in own])
    return dict(zip(names, np.split(total, ends[:-1], 1), strict=True))


def _summaries(
    parts: Sequence[Rows], tables: dict[str, Integers], least: int, notes: list[str]
) -> Computation[dict[str, Summaries]]:
    samples = {}
    for name, table in tables.items():
        patients = table[1, :-1].sum(0)
        if is_small(patients, max(2, least)).any():  # the other groups' means would tell its mean
            patients = patients[:1]
        for at in np.flatnonzero(patients >= max(2, least)).tolist():
            samples[name, at] = parts[at].variables[name]
    known = dict(zip(samples, (yield from moments([*samples.values()])), strict=True))
    too_large = sorted({name for (name, _), one in known.items() if math.isnan(one.deviation)})
    notes += [f"{name} has numbers too large to total; check them." for name in too_large]
    known = {key: one for key, one in known.items() if key[0] not in too_large}
    middles = yield from quartiles([samples[key] for key in known], [*known.values()])
    found: dict[str, Summaries] = {name: {} for name in tables}
    for (name, at), middle in zip(known, middles, strict=True):
        found[name][at] = known[name, at], middle
    return found


def _shown(table: Integers, least: int) -> list[list[int | None]]:
    """The rows [lines, groups] without those that are withheld."""
    counts, patients = table
    in_all = withheld_lines(patients[:, :1], least)
    in_groups = withheld_lines(patients[:, 1:], least, in_all)
    return [
        [None if in_all[at] else first, *(None if in_groups[at] else count for count in rest)]
        for at, (first, *rest) in enumerate(counts.tolist())
    ]


def _of_values(name: str, variable: Variable, table: Integers, least: int) -> Described:
    *lines, missing = _shown(table, least)
    counts = [
        Count(value, line)
        for value, line in zip(variable.levels, lines, strict=True)
        if value != OTHER or line[0] != 0
    ]
    test, p = _test_of_counts(table[0, :-1, 1:])
    if any(None in line for line in lines):  # trying all counts would find those that give this p
        p = None
    return Described(name, "", missing, counts, test=test, p=p)


def _of_numbers(name: str, unit: str, table: Integers, found: Summaries, least: int) -> Described:
    _, missing = _shown(np.stack([table[:, :-1].sum(1), table[:, -1]], 1), least)
    is_coarse = None in missing  # all digits of a mean would tell by what it was divided
    if telling := [at for at, (one, _) in found.items() if _tells_small_count(one, least)]:
        found = {} if 0 in telling else {0: found[0]}
    summaries: list[Summary | None] = [None] * len(missing)
    for at, (one, middle) in found.items():
        mean, deviation = one.mean, one.deviation
        if is_coarse and deviation:
            decimals = 1 - math.floor(math.log10(deviation))
            mean, deviation = round(mean, decimals), round(deviation, decimals)
        summaries[at] = Summary(*(rounded(figure, 14) for figure in (mean, deviation, *middle)))
    test, p = _test_of_means([one for at, (one, _) in found.items() if at])
    p = rounded(p, 1) if p and is_coarse else p
    return Described(name, unit, missing, summaries=summaries, test=test, p=p)


def _tells_small_count(one: Moments, least: int) -> bool:
    """Whether these are the moments of two neighbouring whole numbers, of which one is rare."""
    share = abs(one.mean - round(one.mean))
    are_two = math.isclose(one.deviation**2 * (1 - 1 / one.count), share * (1 - share))
    return are_two and 0 < round(share * one.count) < least


def _test_of_means(groups: Sequence[Moments]) -> Test:
    """Welch's analysis of variance (1951), which is his t test for two groups."""
    counts, means = np.array([one.count for one in groups]), np.array([one.mean for one in groups])
    squares, size = np.square([one.deviation for one in groups]) / counts, len(groups)
    if size == 2 and squares.any():
        freedom = squares.sum() ** 2 / (squares**2 / (counts - 1)).sum()
        ratio = (means[0] - means[1]) ** 2 / squares.sum()
        return "Welch's t test", rounded(special.fdtrc(1, freedom, ratio))
    if size < 2 or not squares.all():
        return NO_TEST
    shares = 1 / squares / (1 / squares).sum()
    between = ((means - (shares * means).sum()) ** 2 / squares).sum() / (size - 1)
    doubt = ((1 - shares) ** 2 / (counts - 1)).sum() / (size**2 - 1)
    ratio = between / (1 + 2 * (size - 2) * doubt)
    return "Welch's ANOVA", rounded(special.fdtrc(size - 1, 1 / (3 * doubt), ratio))


def _test_of_counts(counts: Integers) -> Test:
    counts = counts[counts.any(1)][:, counts.any(0)]
    if min(counts.shape) < 2:
        return NO_TEST
    expected = np.outer(counts.sum(1), counts.sum(0) / counts.sum())
    if counts.shape == (2, 2) and expected.min() < LEAST_EXPECTED:
        from scipy.stats import fisher_exact  # a slow import

        return "Fisher's exact test", rounded(fisher_exact(counts).pvalue)
    freedom = (counts.shape[0] - 1) * (counts.shape[1] - 1)
    square = ((counts - expected) ** 2 / expected).sum()
    return "chi-squared test", rounded(special.chdtrc(freedom, square))
