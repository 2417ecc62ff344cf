"""Checks each site's part in a regression, before any sum of it or of Table 1 is sent.

A regression's totals have sums of every column over the complete rows, over those with the event,
and over those at each level of a category. None of these cells may be exposed (see `disclosure`):

- an exposed level shares a term with other levels (see `pooling`);
- a column that cannot be mended in this way is left out;
- if the rows or the events are exposed, there is no regression.

Table 1 minus the regression gives sums over the incomplete rows. If these are exposed, Table 1
describes the complete rows only. This is done with two sites, where the difference belongs to a
known site, and for linear regression, whose printed estimates give its sums. Otherwise only masked
totals have the difference, and the approval says so.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace

import numpy as np

from gossipd.messages import Message
from learner.job.analysis import Analysis
from learner.statistics.computation import Computation, Group
from learner.statistics.disclosure import exposed, must_withhold, patients_behind, too_few
from learner.statistics.pooling import Pools, no_pools, pooled_lines, widen_pools
from learner.statistics.rows import Mask, Rows, Variable


@dataclass(slots=True)
class Checked:
    """What a regression may use. All but `rows` and `is_complete` is the same at all sites."""

    rows: Rows  # all of this site, with pooled levels
    is_complete: Mask
    columns: list[str]
    references: dict[str, str]
    not_estimated: dict[str, str] = field(default_factory=dict)  # the reason, by column
    notes: list[Message] = field(default_factory=list)
    is_refused: bool = False
    exposes_incomplete: bool = False  # whether figures of the incomplete rows must not follow
    only_complete: bool = False  # whether all sums of columns must leave those rows out

    def leave_out(self, names: Sequence[str], reason: str) -> None:
        """Take columns out of the regression, which may make more rows complete."""
        self.columns = [name for name in self.columns if name not in names]
        self.not_estimated.update(dict.fromkeys(names, reason))
        self.is_complete = self.rows.have_values(self.columns)


def check_regression(rows: Rows, analysis: Analysis, group: Group) -> Computation[Checked]:
    """Agree on the columns and levels that expose no patients. Raises as `must_withhold`."""
    names = analysis.terms
    checked = Checked(rows, rows.have_values(names), names, dict(analysis.settings.references))
    reason = f"left out, because {too_few(group.least_records)}"
    sparse = yield from _sparse_columns(rows, names, group)
    checked.leave_out(sparse, reason)
    left_out = list(sparse)
    empty = yield from _empty_columns(rows, checked.columns, group)
    checked.leave_out(empty, "no site has a value")

    while True:
        complete = rows.only(checked.is_complete)
        used = informative_rows(complete, analysis)  # zeros hide no other site's part
        cells = [outcome_cells(part, analysis) for part in (rows, complete, used)]
        (is_exposed,) = yield from must_withhold([cells], group)
        if is_exposed:
            return replace(checked, is_refused=True)

        categorical = [name for name in checked.columns if rows.variables[name].levels]
        # A pool changes all estimates, and no result has a level's sums. So masks are enough here.
        trusting = replace(group, trusts_masks=True)
        pools = yield from widen_pools([used], no_pools(used, categorical), trusting)
        unusable = yield from _sparse_columns(used, checked.columns, group)
        unusable += yield from _wholly_pooled(used, pools)
        if not unusable:
            break
        checked.leave_out(unusable, reason)
        left_out += unusable

    if left_out:
        text = f"The regression is coarser: it is not adjusted for {', '.join(sorted({*left_out}))}"
        checked.notes.append(Message(f"{text}. Otherwise {too_few(group.least_records)}."))
    _merge_levels(checked, pools, group.least_records)
    yield from _check_incomplete_rows(checked, analysis, group)
    return checked


def informative_rows(complete: Rows, analysis: Analysis) -> Rows:
    """Return a site's complete rows, or none if they say nothing; it then adds zeros."""
    return complete.only(np.full(len(complete), is_informative(complete, analysis)))


def is_informative(complete: Rows, analysis: Analysis) -> bool:
    """Whether a site's complete rows say anything about the coefficients.

    Without a shared intercept, rows are compared only within their site. A site whose rows all
    lack the event, or in a logistic regression all have it, then has nothing to compare."""
    kind = analysis.settings.regression
    y = complete.variables[analysis.outcome].values
    if len(y) == 0:
        return False
    if kind == "linear" or (kind != "cox" and not analysis.settings.site_effects):
        return True
    if kind == "logistic" and y.all():
        return False
    return bool(y.any())


def outcome_cells(rows: Rows, analysis: Analysis) -> list[int]:
    """Count this site's patients in the cells that a regression forms by the outcome."""
    kind = analysis.settings.regression
    if kind == "linear":
        return patients_behind(rows, analysis.outcome)
    has_event = rows.variables[analysis.outcome].values > 0
    if kind == "logistic":
        return [rows.patients_among(has_event), rows.patients_among(~has_event)]
    return [rows.patients_among(has_event), rows.patients]


def _sparse_columns(rows: Rows, names: Sequence[str], group: Group) -> Computation[list[str]]:
    """Return the columns whose sum over these rows is exposed."""
    questions = []
    for name in names:
        if rows.variables[name].levels:
            questions.append([rows.patients_among(rows.have_values([name]))])
        else:
            questions.append(patients_behind(rows, name))
    are_exposed = yield from must_withhold(questions, group)
    return [name for name, is_exposed in zip(names, are_exposed, strict=True) if is_exposed]


def _empty_columns(rows: Rows, names: Sequence[str], group: Group) -> Computation[list[str]]:
    """Return the columns without a value at any site or, if the sites cannot agree, at this one."""
    sites = np.array([rows.have_values([name]).any() for name in names], np.int64)
    if group.checks_parts and names:
        sites = yield sites
    return [name for name, count in zip(names, sites, strict=True) if not count]


def _wholly_pooled(used: Rows, pools: Pools) -> Computation[list[str]]:
    """Return the columns that have no row outside their pool, and so nothing to compare."""
    names = [name for name, pool in pools.items() if pool.any()]
    if not names:
        return []
    has_others = [not pools[name][used.variables[name].level_indices()].all() for name in names]
    sites = yield np.array(has_others, np.int64)
    return [name for name, count in zip(names, sites, strict=True) if not count]


def _merge_levels(checked: Checked, pools: Pools, min_records: int) -> None:
    """Make each pool one level, named like "north or south"."""
    variables = dict(checked.rows.variables)
    for name, pool in pools.items():
        if not pool.any():
            continue
        variable = variables[name]
        members = [variable.levels[line] for line in np.flatnonzero(pool)]
        merged = " or ".join(members)
        kept = [line for line, level in enumerate(variable.levels) if level not in members[1:]]
        levels = tuple(merged if pool[line] else variable.levels[line] for line in kept)
        old_to_new = np.full(len(pool), np.nan)
        old_to_new[kept] = np.arange(len(kept))
        values = old_to_new[pooled_lines(checked.rows, name, pool)]
        variables[name] = Variable(variable.column, values, levels)
        if checked.references.get(name) in members:
            checked.references[name] = merged
        text = f"The regression is coarser: it takes {name}={merged} as one value"
        checked.notes.append(Message(f"{text}. Otherwise {too_few(min_records)}."))
    checked.rows = replace(checked.rows, variables=variables)


def _check_incomplete_rows(checked: Checked, analysis: Analysis, group: Group) -> Computation[None]:
    """Decide whether sums over all rows may stand beside those over the complete rows."""
    incomplete = checked.rows.only(~checked.is_complete)
    cells = outcome_cells(incomplete, analysis)
    if not group.is_masked:  # a column's difference has only the rows with a value in it
        for name in checked.columns:
            cells += outcome_cells(incomplete.only(incomplete.have_values([name])), analysis)
    (is_exposed,) = yield from exposed([cells], group)
    checked.exposes_incomplete = bool(is_exposed)
    if is_exposed and (not group.is_masked or analysis.settings.regression == "linear"):
        complete = checked.rows.only(checked.is_complete)
        sparse = yield from _sparse_columns(complete, checked.columns, group)
        sites = yield np.array([len(complete) > 0], np.int64)
        # A regression of a single site is not worth a Table 1 without the others.
        checked.is_refused = bool(sparse or sites[0] < 2)
        checked.only_complete = not checked.is_refused
