"""Computes Table 1: a description of each column over all sites.

The table has a group for all rows, and then one for each outcome, or each arm. A categorical column
gets the counts of its levels in each group, and a numeric one its mean, deviation and quartiles. A
test says whether these groups differ.

A figure is withheld if it is about fewer than `min_records` patients, or if such a figure would
follow from it. So the counts come first, and the sites then sum only those numbers whose summary
may be shown. Before each step they check their own parts (see `disclosure`), and make the table
coarser where these are too small. `suppression` has the rule for counts.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np

from gossipd.messages import Message
from gossipd_study.answer.bands import line_order, scale_order
from gossipd_study.answer.descriptions import (
    COARSE_DIGITS,
    FULL_DIGITS,
    SUMMARY_DIGITS,
    Count,
    Described,
    Merged,
    Summary,
    TableOne,
)
from gossipd_study.statistics.computation import Computation, Group, Integers, total_of_counts
from gossipd_study.statistics.disclosure import exposed, must_withhold, patients_behind, too_few
from gossipd_study.statistics.figures import is_small, rounded, withheld_lines
from gossipd_study.statistics.group_tests import compare_counts, compare_means
from gossipd_study.statistics.pooling import no_pools, widen_pools
from gossipd_study.statistics.rows import OTHER, Mask, Rows, Variable
from gossipd_study.statistics.summaries import (
    Moments,
    Quartiles,
    exact_quartiles,
    moments,
    quartiles,
)
from gossipd_study.statistics.suppression import Suppression, suppress
from learner.protocol.totals import MINIMAL_WITHHOLDING

ALL_ROWS = 0  # the index of the first group

Summaries = dict[int, tuple[Moments, Quartiles]]  # a column's moments and quartiles, by group


@dataclass(frozen=True, slots=True)
class _Counts:
    """A column's counts over all sites, both [levels + 1, groups]. The last line is "missing"."""

    rows: Integers
    patients: Integers
    overall: Suppression  # of the first group
    by_group: Suppression  # of the others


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

    Omissions are explained in `notes`. `is_grouped` says that some patients have several rows,
    which rules out the tests."""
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
        if counts[name].overall.withheld.any()
        or counts[name].by_group.withheld.any()
        or len(allowed.get(name, groups)) < len(groups)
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
            column = _describe_levels(name, for_counting(variable), counts[name], sites)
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
        levels = np.flatnonzero(row_counts).tolist()
        if sites.version >= MINIMAL_WITHHOLDING:
            order = line_order(variable.levels, variable.column.values)
            levels = [level for level in order if level in levels]
        for level in levels:
            names.append(variable.levels[level])
            sizes.append(int(row_counts[level]))
            groups.append(rows.only(variable.values == level))
    return names, sizes, groups


def for_counting(variable: Variable) -> Variable:
    """Give a column the levels by which it is counted.

    The job may list a few usual numbers for a numeric column, in `column.levels`. If these are only
    one or two, such as 0 and 1, they become levels. All other numbers share the last level, OTHER.
    """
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
    return bool(patients_with_other >= max(1, min_records) and not counts.overall.withheld[-2, 0])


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
    if sites.version < MINIMAL_WITHHOLDING:
        overall, divided = yield from _pools_of_earlier_releases(everyone, by_group, names, sites)
    else:
        overall = yield from suppress([everyone], names, sites)
        divided = overall
        if by_group:
            divided = yield from suppress(by_group, names, sites, overall)

    own_tables = []  # each is [rows and patients, levels + 1, groups]
    for name in names:
        parts = [overall[name].count([everyone], name)]
        if by_group:
            parts.append(divided[name].count(by_group, name))
        own_tables.append(np.concatenate(parts, axis=-1))
    total = yield from total_of_counts(np.concatenate(own_tables, axis=1))
    ends = np.cumsum([table.shape[1] for table in own_tables])
    tables = np.split(total, ends[:-1], axis=1)
    return {
        name: _Counts(table[0], table[1], overall[name], divided[name])
        for name, table in zip(names, tables, strict=True)
    }


def _pools_of_earlier_releases(
    everyone: Rows, by_group: Sequence[Rows], names: Sequence[str], sites: Group
) -> Computation[tuple[dict[str, Suppression], dict[str, Suppression]]]:
    """Agree on one pool for each column, in all rows and in the groups (see `pooling`)."""
    overall = no_pools(everyone, names)
    checked = dict(overall)
    if not sites.checks_parts:
        # A mean needs its divisor in any case, so a few missing numbers are no reason to stop.
        checked = {n: checked[n] for n in names if everyone.variables[n].levels != (OTHER,)}
    checked = yield from widen_pools([everyone], checked, sites)
    overall |= checked
    if by_group:
        checked = yield from widen_pools(by_group, checked, sites)
    divided = overall | checked
    return (
        {name: Suppression.of_pool(overall[name], 1) for name in names},
        {name: Suppression.of_pool(divided[name], max(1, len(by_group))) for name in names},
    )


def _groups_to_summarize(
    groups: Sequence[Rows], names: Sequence[str], sites: Group
) -> Computation[dict[str, list[int]]]:
    """Return the indices of the groups in which each numeric column may be summed."""
    allowed: dict[str, list[int]] = {name: [] for name in names}
    for indices in ([ALL_ROWS], list(range(1, len(groups)))):
        if not indices:
            break
        questions = [[patients_behind(groups[index], name) for index in indices] for name in names]
        are_exposed = yield from must_withhold(questions, sites)
        for name, is_exposed in zip(names, are_exposed, strict=True):
            if not is_exposed:
                allowed[name] += indices
            elif len(indices) > 2 and sites.version >= MINIMAL_WITHHOLDING:
                allowed[name] += yield from _groups_beside_exposed(groups, name, sites)
        names = [name for name in names if allowed[name]]
    return allowed


def _groups_beside_exposed(
    groups: Sequence[Rows], name: str, sites: Group
) -> Computation[list[int]]:
    """Return the groups whose sums may be shown, although that of another group is exposed.

    The sum of the remaining groups follows by subtraction, so it must not be exposed."""
    indices = list(range(1, len(groups)))
    questions = [patients_behind(groups[index], name) for index in indices]
    are_exposed = yield from exposed(questions, sites)
    needed = [index for index, is_exposed in zip(indices, are_exposed, strict=True) if is_exposed]
    others = [index for index in indices if index not in needed]
    # The last group first, because `suppression` releases the counts of the first.
    trials = [needed, *([*needed, index] for index in reversed(others))]
    questions = [
        patients_behind(_joined([groups[i] for i in hidden], name), name) for hidden in trials
    ]
    are_exposed = yield from exposed(questions, sites)
    for hidden, is_exposed in zip(trials, are_exposed, strict=True):
        if not is_exposed:
            return [index for index in others if index not in hidden]
    return []


def _joined(groups: Sequence[Rows], name: str) -> Rows:
    """Return one column of several groups' rows."""
    values = np.concatenate([rows.variables[name].values for rows in groups])
    ids = [rows.ids for rows in groups if rows.ids is not None]
    variable = replace(groups[0].variables[name], values=values)
    return Rows({name: variable}, np.concatenate(ids) if ids else None)


def _summarize(
    groups: Sequence[Rows],
    numeric: dict[str, _Counts],
    allowed: dict[str, list[int]],
    sites: Group,
    notes: list[Message],
) -> Computation[dict[str, Summaries]]:
    """Compute the numeric columns' moments and quartiles, in the groups that may show them."""
    needed = 1 if sites.is_exact else max(2, sites.least_records)
    samples = {}  # by column and group
    for name, counts in numeric.items():
        patients = counts.patients[:-1].sum(0)  # with a value, [groups]
        # The mean of a small group would follow from the means of the others, so all are skipped.
        has_small_group = is_small(patients[allowed[name]], needed).any()
        for index in allowed[name]:
            if patients[index] >= needed and (index == ALL_ROWS or not has_small_group):
                samples[name, index] = groups[index].variables[name]
    all_moments = yield from moments(list(samples.values()))
    moments_of = dict(zip(samples, all_moments, strict=True))

    too_large = {name for name, index in samples if math.isnan(moments_of[name, index].deviation)}
    for name in sorted(too_large):
        notes.append(Message(f"{name} has numbers too large to total", "check them."))
    keys = [(name, index) for name, index in samples if name not in too_large]
    keys = [key for key in keys if moments_of[key].count]  # a pool can hide that a group is empty
    searched = [samples[key] for key in keys]
    their_moments = [moments_of[key] for key in keys]
    if sites.is_exact:
        all_quartiles = yield from exact_quartiles(searched, their_moments)
    else:
        all_quartiles = yield from quartiles(
            searched, their_moments, rounds_long=sites.checks_parts
        )
    summaries: dict[str, Summaries] = {name: {} for name in numeric}
    for (name, index), sample_quartiles in zip(keys, all_quartiles, strict=True):
        summaries[name][index] = (moments_of[name, index], sample_quartiles)
    return summaries


# Choosing what the results show.


def _shown_counts(counts: _Counts, sites: Group) -> list[list[int | None]]:
    """Return the row counts [lines, groups], with None for those that are withheld."""
    hides_overall = counts.overall.withheld[:, 0]
    hides_by_group = counts.by_group.withheld
    if sites.version < MINIMAL_WITHHOLDING:  # beside 0.3.0, the sites have agreed on no pools
        hides_overall = withheld_lines(counts.patients[:, :1], sites.least_records, hides_overall)
        hides_by_group = withheld_lines(
            counts.patients[:, 1:], sites.least_records, hides_overall | hides_by_group[:, 0]
        )[:, None]
    else:  # an empty line is empty in each group
        is_empty = ~hides_overall & (counts.rows[:, ALL_ROWS] == 0)
        hides_by_group = hides_by_group & ~is_empty[:, None]
    withheld = np.zeros(counts.rows.shape, np.bool_)
    withheld[:, ALL_ROWS] = hides_overall
    withheld[:, 1:] = hides_by_group
    lines: list[list[int | None]] = np.ma.masked_where(withheld, counts.rows).tolist()
    return lines


def _describe_levels(name: str, variable: Variable, counts: _Counts, sites: Group) -> Described:
    """Build the table's entry for a categorical column."""
    *lines, missing = _shown_counts(counts, sites)
    shown = []
    for value, line in zip(variable.levels, lines, strict=True):
        if value != OTHER or line[ALL_ROWS] != 0:
            shown.append(Count(value, line))
    test, p = compare_counts(counts.rows[:-1, 1:])  # without "missing" and the group of all rows
    if any(None in line for line in lines):
        p = None  # a reader could try all withheld counts, and find those that give this p
    if sites.version < MINIMAL_WITHHOLDING:
        return Described(name, "", missing, shown, test=test, p=p)

    pools = counts.by_group.pools
    if test and p is None and pools[-1] == len(variable.levels):  # "missing" is in no pool
        by_pool = [counts.rows[pools == pool, 1:].sum(0) for pool in np.unique(pools[:-1])]
        merged_test, p = compare_counts(np.stack(by_pool))
        test = f"{merged_test}, of merged lines" if merged_test else test
    return Described(name, "", missing, shown, test=test, p=p, merged=_merged(variable, counts))


def _merged(variable: Variable, counts: _Counts) -> list[Merged]:
    """Return the sum of each pool: those of the groups, then any smaller ones of all rows.

    On a scale, the sum includes the shown lines between those of the pool."""
    is_occupied = counts.overall.withheld[:, 0] | (counts.rows[:, ALL_ROWS] > 0)
    scale = scale_order(variable.levels, variable.column.values)
    is_shown = ~counts.by_group.withheld_lines

    # A pool's cells are counted in its first line, even if that is empty.
    sums = []
    for pool in counts.by_group.merged_lines():
        lines = pool | (_between(pool, scale) & is_shown)
        sums.append((lines & is_occupied, counts.rows[lines].sum(0).tolist()))
    for pool in counts.overall.merged_lines():
        is_in_same_pool = counts.by_group.pools == counts.by_group.pools[pool.argmax()]
        is_free = (is_shown | is_in_same_pool) & ~counts.overall.withheld_lines & is_occupied
        lines = pool | (_between(pool, scale) & is_free)
        if not any(np.array_equal(lines, other) for other, _ in sums):
            total = int(counts.rows[lines, ALL_ROWS].sum())
            sums.append((lines, [total] + [None] * (counts.rows.shape[1] - 1)))
    merged = []
    for lines, rows in sums:
        values = [variable.levels[line] for line in np.flatnonzero(lines[:-1])]
        merged.append(Merged(values, bool(lines[-1]), rows))
    return merged


def _between(pool: Mask, scale: list[int]) -> Mask:
    """Mark the lines from a pool's first step of the scale to its last."""
    places = np.flatnonzero(pool[scale])
    lines = np.zeros_like(pool)
    if len(places):
        lines[scale[places[0] : places[-1] + 1]] = True
    return lines


def _describe_numbers(
    name: str, unit: str, counts: _Counts, summaries: Summaries, sites: Group
) -> Described:
    """Build the table's entry for a numeric column."""
    min_records = sites.least_records
    if sites.version < MINIMAL_WITHHOLDING:  # judge by two lines: with a number, and without
        counts = _Counts(
            rows=np.stack([counts.rows[:-1].sum(0), counts.rows[-1]]),
            patients=np.stack([counts.patients[:-1].sum(0), counts.patients[-1]]),
            overall=Suppression.of_pool(np.full(2, counts.overall.withheld[-1, 0]), 1),
            by_group=Suppression.of_pool(np.full(2, counts.by_group.withheld[-1, 0]), 1),
        )
    missing = _shown_counts(counts, sites)[-1]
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
        has_divisor = missing[index] is not None and sites.version >= MINIMAL_WITHHOLDING
        if is_coarse and deviation and not has_divisor:
            decimals = COARSE_DIGITS - 1 - math.floor(math.log10(deviation))
            mean = round(mean, decimals)
            deviation = round(deviation, decimals)
        mean, deviation, lower, median, upper = (
            rounded(figure, SUMMARY_DIGITS)
            for figure in (mean, deviation, *sample_quartiles.values)
        )
        shown[index] = Summary(mean, deviation, lower, median, upper, decimals, sample.count == 1)
        if index != ALL_ROWS:
            compared_groups.append(sample)
    # A test of only some groups would be taken for one of all.
    lacks_group = sites.version >= MINIMAL_WITHHOLDING and any(
        shown[index] is None and missing[index] != size
        for index, size in enumerate(counts.rows.sum(0).tolist())
    )
    if lacks_group or any(sample.count < 2 for sample in compared_groups):
        compared_groups = []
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
