"""Computes "Table 1" of a clinical paper: a description of each column over all sites.

The table has a *group* for all rows, and then one for each outcome, or each arm. A categorical
column gets the counts of its levels in each group, and a numeric one its mean, deviation and
quartiles. A test says whether these groups differ.

Every site runs this on its own rows, and each `yield from` sums something over all sites (see
`computation`). A figure is withheld (None) if it is about fewer than `min_records` patients, or if
such a figure would follow from it. So the counts come first, and the sites then sum only those
numbers whose summary may be shown. Before each step they check their own parts (see `disclosure`),
and make the table coarser where these are too small.

`Rows` is this site's table, with a `Variable` for each column. `variable.levels` are the values of
a categorical column, and empty for a numeric one. `variable.column.levels` is something else: the
few usual numbers, if any, that the job lists for a numeric column.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np

from gossipd.messages import Message
from gossipd_study.answer.descriptions import (
    COARSE_DIGITS,
    FULL_DIGITS,
    SUMMARY_DIGITS,
    Count,
    Described,
    Summary,
    TableOne,
)
from gossipd_study.statistics.computation import Computation, Group, Integers, total_of_counts
from gossipd_study.statistics.disclosure import must_withhold, patients_behind, too_few
from gossipd_study.statistics.figures import is_small, rounded, withheld_lines
from gossipd_study.statistics.group_tests import compare_counts, compare_means
from gossipd_study.statistics.pooling import count_lines, no_pools, widen_pools
from gossipd_study.statistics.rows import OTHER, Mask, Rows, Variable
from gossipd_study.statistics.summaries import Moments, Quartiles, moments, quartiles

ALL_ROWS = 0  # the index of the first group

Summaries = dict[int, tuple[Moments, Quartiles]]  # a column's moments and quartiles, by group


@dataclass(frozen=True, slots=True)
class _Counts:
    """A column's counts over all sites, both [levels + 1, groups]. The last line is "missing"."""

    rows: Integers
    patients: Integers
    # The lines that were counted together (see `pooling`), in the first group and in the others.
    overall_pool: Mask
    group_pool: Mask


def table_one(
    rows: Rows,
    names: Sequence[str],
    sites: Group,
    notes: list[Message],
    *,
    by: str,
    is_grouped: bool,
) -> Computation[TableOne]:
    """Describe the columns `names`, divided `by` another unless that is ''.

    Omissions are explained in `notes`.
    `is_grouped` says that some patients have several rows, which rules out the tests."""
    min_records = sites.least_records
    group_names, group_sizes, groups = yield from _split(rows, by, sites, notes)
    counts = yield from _count_levels(groups, names, sites)
    numeric = {
        name: counts[name]
        for name in names
        if _is_numeric(rows.variables[name], counts[name], min_records)
    }
    allowed = yield from _groups_to_summarize(groups, list(numeric), sites)
    summaries = yield from _summarize(groups, numeric, allowed, sites, notes)
    coarser = [
        name
        for name in names
        if counts[name].group_pool.any() or allowed.get(name, len(groups)) < len(groups)
    ]
    if coarser:
        text = f"Table 1 is coarser for {', '.join(coarser)}: figures are withheld or rounded"
        notes.append(Message(f"{text}. Otherwise {too_few(min_records)}."))

    is_by_outcome = bool(by) and rows.variables[by].column.predict
    columns = []
    for name in names:
        variable = rows.variables[name]
        if name in numeric:
            column = _describe_numbers(name, variable.unit, counts[name], summaries[name], sites)
        else:
            column = _describe_levels(name, for_counting(variable), counts[name], min_records)
        if is_grouped or (variable.column.predict and is_by_outcome):
            column = replace(column, test="", p=None)
        columns.append(column)
    if is_grouped and len(groups) > 1:
        text = "Table 1 counts rows. It has no tests, because rows of one id are dependent."
        notes.append(Message(text))
    return TableOne(by, group_names, group_sizes, columns)


# Summing over the sites.


def _split(
    rows: Rows, by: str, sites: Group, notes: list[Message]
) -> Computation[tuple[list[str], list[int], list[Rows]]]:
    """Return the groups' names, their sizes over all sites, and this site's rows in each."""
    if not by:
        total = yield np.array([len(rows)])
        return ["all"], total.tolist(), [rows]
    variable = for_counting(rows.variables[by])
    own_counts = rows.count_by_cell(variable.level_indices(), len(variable.levels))
    min_records = sites.least_records
    (is_exposed,) = yield from must_withhold([own_counts[1]], sites)
    if is_exposed:
        text = f"Table 1 is coarser: it is not divided by {by}"
        notes.append(Message(f"{text}. Otherwise {too_few(min_records)}."))
        return (yield from _split(rows, "", sites, notes))
    row_counts, patients = yield from total_of_counts(own_counts)
    names = ["all"]
    sizes = [int(row_counts.sum())]
    groups = [rows]
    if is_small(patients, min_records).any():
        text = f"Table 1 is not divided: a value of {by} has under {min_records} records."
        notes.append(Message(text))
    elif np.count_nonzero(row_counts) > 1:
        for level in np.flatnonzero(row_counts):
            names.append(variable.levels[level])
            sizes.append(int(row_counts[level]))
            groups.append(rows.only(variable.values == level))
    return names, sizes, groups


def for_counting(variable: Variable) -> Variable:
    """Give a column the levels by which it is counted.

    If the job lists only one or two usual numbers for a numeric column, such as 0 and 1, these
    become levels. All other numbers share the last level, OTHER."""
    usual_numbers = variable.column.levels
    if len(usual_numbers) > 2:  # count all numbers as OTHER
        variable = replace(variable, column=replace(variable.column, levels=()))
    return variable.as_category()


def _is_numeric(variable: Variable, counts: _Counts, min_records: int) -> bool:
    """Whether to describe a column by its mean and quartiles, rather than by counts."""
    if variable.levels:
        return False
    usual_numbers = variable.column.levels
    if len(usual_numbers) not in (1, 2):
        return True
    # The mean of two distinct numbers reveals their counts, unless enough patients have others.
    patients_with_other = counts.patients[-2, ALL_ROWS]  # the line OTHER, just before "missing"
    return bool(patients_with_other >= max(1, min_records) and not counts.overall_pool[-2])


def _count_levels(
    groups: Sequence[Rows], names: Sequence[str], sites: Group
) -> Computation[dict[str, _Counts]]:
    """Count the levels and the missing values of each column in each group, over all sites."""
    if not names:
        return {}
    everyone, *by_group = (
        replace(group, variables={name: for_counting(group.variables[name]) for name in names})
        for group in groups
    )
    overall_pools = no_pools(everyone, names)
    checked = dict(overall_pools)
    if not sites.checks_parts:
        # A mean needs its divisor in any case, so a few missing numbers are no reason to stop.
        checked = {n: checked[n] for n in names if everyone.variables[n].levels != (OTHER,)}
    checked = yield from widen_pools([everyone], checked, sites)
    overall_pools |= checked
    if by_group:
        checked = yield from widen_pools(by_group, checked, sites)
    group_pools = overall_pools | checked

    own_tables = []  # each is [rows and patients, levels + 1, groups]
    for name in names:
        parts = [count_lines([everyone], name, overall_pools[name])]
        if by_group:
            parts.append(count_lines(by_group, name, group_pools[name]))
        own_tables.append(np.concatenate(parts, axis=-1))
    total = yield from total_of_counts(np.concatenate(own_tables, axis=1))
    ends = np.cumsum([table.shape[1] for table in own_tables])
    tables = np.split(total, ends[:-1], axis=1)
    return {
        name: _Counts(table[0], table[1], overall_pools[name], group_pools[name])
        for name, table in zip(names, tables, strict=True)
    }


def _groups_to_summarize(
    groups: Sequence[Rows], names: Sequence[str], sites: Group
) -> Computation[dict[str, int]]:
    """Return in how many groups each numeric column may be summed: none, the first, or all."""
    allowed = dict.fromkeys(names, 0)
    for strata in (groups[:1], groups[1:]):
        if not strata:
            break
        questions = [[patients_behind(rows, name) for rows in strata] for name in names]
        are_exposed = yield from must_withhold(questions, sites)
        names = [
            name for name, is_exposed in zip(names, are_exposed, strict=True) if not is_exposed
        ]
        for name in names:
            allowed[name] += len(strata)
    return allowed


def _summarize(
    groups: Sequence[Rows],
    numeric: dict[str, _Counts],
    allowed: dict[str, int],
    sites: Group,
    notes: list[Message],
) -> Computation[dict[str, Summaries]]:
    """Compute the moments and quartiles of the numeric columns, in the groups that may show
    them."""
    needed = max(2, sites.least_records)
    samples = {}  # by column and group
    for name, counts in numeric.items():
        patients = counts.patients[:-1].sum(0)  # with a value, [groups]
        # The mean of a small group would follow from the means of the others, so all are skipped.
        has_small_group = is_small(patients, needed).any()
        for index, group in enumerate(groups[: allowed[name]]):
            if patients[index] >= needed and (index == ALL_ROWS or not has_small_group):
                samples[name, index] = group.variables[name]
    all_moments = yield from moments(list(samples.values()))
    moments_of = dict(zip(samples, all_moments, strict=True))

    too_large = {name for name, index in samples if math.isnan(moments_of[name, index].deviation)}
    for name in sorted(too_large):
        notes.append(Message(f"{name} has numbers too large to total", "check them."))
    keys = [(name, index) for name, index in samples if name not in too_large]
    keys = [key for key in keys if moments_of[key].count]  # a pool can hide that a group is empty
    all_quartiles = yield from quartiles(
        [samples[key] for key in keys],
        [moments_of[key] for key in keys],
        rounds_long=sites.checks_parts,
    )
    summaries: dict[str, Summaries] = {name: {} for name in numeric}
    for (name, index), sample_quartiles in zip(keys, all_quartiles, strict=True):
        summaries[name][index] = (moments_of[name, index], sample_quartiles)
    return summaries


# Choosing what the results show.


def _shown_counts(counts: _Counts, min_records: int) -> list[list[int | None]]:
    """Return the row counts [lines, groups], with None for those that are withheld."""
    hides_overall = withheld_lines(counts.patients[:, :1], min_records, counts.overall_pool)
    hides_by_group = withheld_lines(
        counts.patients[:, 1:], min_records, hides_overall | counts.group_pool
    )
    lines = []
    for index, (overall, *by_group) in enumerate(counts.rows.tolist()):
        if hides_overall[index]:
            overall = None
        if hides_by_group[index]:
            by_group = [None] * len(by_group)
        lines.append([overall, *by_group])
    return lines


def _describe_levels(name: str, variable: Variable, counts: _Counts, min_records: int) -> Described:
    """Build the table's entry for a categorical column."""
    *lines, missing = _shown_counts(counts, min_records)
    shown = []
    for value, line in zip(variable.levels, lines, strict=True):
        if value != OTHER or line[ALL_ROWS] != 0:
            shown.append(Count(value, line))
    test, p = compare_counts(counts.rows[:-1, 1:])  # without "missing" and the group of all rows
    if any(None in line for line in lines):
        p = None  # a reader could try all withheld counts, and find those that give this p
    return Described(name, "", missing, shown, test=test, p=p)


def _describe_numbers(
    name: str, unit: str, counts: _Counts, summaries: Summaries, sites: Group
) -> Described:
    """Build the table's entry for a numeric column."""
    min_records = sites.least_records
    known_and_missing = _Counts(
        rows=np.stack([counts.rows[:-1].sum(0), counts.rows[-1]]),
        patients=np.stack([counts.patients[:-1].sum(0), counts.patients[-1]]),
        overall_pool=np.full(2, counts.overall_pool[-1]),
        group_pool=np.full(2, counts.group_pool[-1]),
    )
    _, missing = _shown_counts(known_and_missing, min_records)
    # All digits of a mean would reveal its divisor, and so a withheld number of missing values.
    is_coarse = None in missing

    revealing_groups = [
        index
        for index, (sample, _) in summaries.items()
        if _reveals_small_count(sample, min_records)
    ]
    if ALL_ROWS in revealing_groups:
        summaries = {}
    elif revealing_groups:  # drop all other groups, because one would follow from the others
        summaries = {ALL_ROWS: summaries[ALL_ROWS]}

    shown: list[Summary | None] = [None] * len(missing)
    compared_groups = []
    for index, (sample, sample_quartiles) in summaries.items():
        mean = sample.mean
        deviation = sample.deviation
        decimals = None
        if is_coarse and deviation:
            decimals = COARSE_DIGITS - 1 - math.floor(math.log10(deviation))
            mean = round(mean, decimals)
            deviation = round(deviation, decimals)
        mean, deviation, lower, median, upper = (
            rounded(figure, SUMMARY_DIGITS)
            for figure in (mean, deviation, *sample_quartiles.values)
        )
        shown[index] = Summary(mean, deviation, lower, median, upper, decimals)
        if index != ALL_ROWS:
            compared_groups.append(sample)
    test, p = compare_means(compared_groups)
    p_digits = FULL_DIGITS
    if p and is_coarse:
        p_digits = COARSE_DIGITS if sites.checks_parts else 1  # as the site of 0.3.0 has it
        p = rounded(p, p_digits)
    is_rounded = any(sample_quartiles.are_rounded for _, sample_quartiles in summaries.values())
    return Described(
        name,
        unit,
        missing,
        summaries=shown,
        test=test,
        p=p,
        has_rounded_quartiles=is_rounded,
        p_digits=p_digits,
    )


def _reveals_small_count(sample: Moments, min_records: int) -> bool:
    """Whether the moments show that a sample has just two neighbouring integers, one of them rare.

    If a share s has the rarer one, the mean is s from an integer, and the variance is s (1 − s)."""
    share = abs(sample.mean - round(sample.mean))
    variance = sample.deviation**2 * (1 - 1 / sample.count)
    is_binary = math.isclose(variance, share * (1 - share))
    return is_binary and 0 < round(share * sample.count) < min_records
