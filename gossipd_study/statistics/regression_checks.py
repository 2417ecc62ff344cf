"""Checks each site's part in a regression, before any sum of it or of Table 1 is sent.

A regression's totals have sums of every column over the complete rows, over those with the event,
and over those at each level of a category. None of these cells may be exposed:

- an exposed level shares a term with other levels (see `suppression`), but an arm is left out;
- a column that cannot be mended in this way is left out;
- if the rows or the events are exposed, there is no regression.

Table 1 minus the regression gives sums over the incomplete rows. If these are exposed, Table 1
describes the complete rows only. This is done where the difference belongs to a known site (one of
two, or one without complete rows), and for linear regression, whose printed estimates give its
sums. Otherwise only masked totals have the difference, and the approval says so.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace

import numpy as np

from gossipd.messages import NO_MESSAGE, Message
from gossipd_study.statistics.computation import Computation, Group, Integers
from gossipd_study.statistics.disclosure import (
    MIN_MASKED_SITES,
    exposed,
    must_withhold,
    patients_behind,
    too_few,
)
from gossipd_study.statistics.follow_up import rows_at_risk
from gossipd_study.statistics.pooling import no_pools, widen_pools
from gossipd_study.statistics.regression_arms import arm_cells, choose_arms
from gossipd_study.statistics.rows import Mask, Rows, Variable
from gossipd_study.statistics.small_sites import informative_rows, outcome_cells, sharing_sites
from gossipd_study.statistics.suppression import Suppression, merged_levels
from learner.job.analysis import Analysis
from learner.protocol.totals import MINIMAL_WITHHOLDING

Pools = dict[str, Integers]  # by column, as `Suppression.pools`


@dataclass(slots=True)
class Checked:
    """What a regression may use. All but `rows` and `is_eligible` is the same at all sites."""

    rows: Rows  # all of this site, with pooled levels
    is_eligible: Mask  # the rows that are at risk, and in no arm that is left out
    columns: list[str]
    references: dict[str, str]
    not_estimated: dict[str, str] = field(default_factory=dict)  # the reason, by column
    notes: list[Message] = field(default_factory=list)
    refusal: Message = NO_MESSAGE  # why there is no regression
    exposes_incomplete: bool = False  # whether figures of the incomplete rows must not follow
    only_complete: bool = False  # whether all sums of columns must leave those rows out
    hides_dropouts: bool = False  # whether no total shows a site that has no complete rows
    sharing: tuple[str, ...] = ()  # the sites that share an intercept
    arms: list[str] = field(default_factory=list)
    shows_arms: bool = False  # whether the outcomes by arm may be published

    @property
    def is_complete(self) -> Mask:
        """The rows of the regression."""
        return self.is_eligible & self.rows.have_values(self.columns)

    def leave_out(self, names: Sequence[str], reason: str) -> None:
        """Take columns out of the regression, which may make more rows complete."""
        self.columns = [name for name in self.columns if name not in names]
        self.not_estimated.update(dict.fromkeys(names, reason))


def check_regression(rows: Rows, analysis: Analysis, group: Group) -> Computation[Checked]:
    """Agree on the columns and levels that expose no patients. Raises as `must_withhold`."""
    names = analysis.terms
    compared = analysis.settings.compare
    notes: list[Message] = []
    is_at_risk = yield from rows_at_risk(rows, analysis, notes)
    checked = Checked(rows, is_at_risk, names, _references(rows, analysis), notes=notes)
    reason = f"left out, because {too_few(group.least_records)}"
    sparse = yield from _sparse_columns(rows, names, group)
    checked.leave_out(sparse, reason)
    left_out = list(sparse)
    empty = yield from _empty_columns(rows, checked.columns, group)
    checked.leave_out(empty, "no site has a value")

    while True:
        complete = rows.only(checked.is_complete)
        checked.sharing = yield from sharing_sites(complete, analysis, group)
        shares = group.sites[group.own] in checked.sharing
        # An idle site's zeros hide no other site's part.
        used = informative_rows(complete, analysis, shares_intercept=shares)
        cells = [outcome_cells(part, analysis) for part in (rows, complete, used)]
        (is_exposed,) = yield from must_withhold([cells], group)
        if is_exposed:
            return replace(checked, refusal=too_few_outcomes(group))

        if compared in checked.columns:
            checked.arms, small_arms = yield from choose_arms(
                complete, used, analysis, group, notes
            )
            if small_arms and len(checked.arms) > 1:
                arm = rows.variables[compared]
                is_left_out = np.isin(arm.values, [arm.levels.index(name) for name in small_arms])
                checked.is_eligible &= ~is_left_out
                continue
        if compared and (compared not in checked.columns or len(checked.arms) < 2):
            problem = f"fewer than two values of {compared} have enough complete records"
            return replace(checked, refusal=Message(problem, "it needs more records or sites"))

        categorical = [
            name for name in checked.columns if rows.variables[name].levels and name != compared
        ]
        # A pool changes all estimates, and no result has a level's sums. So masks are enough here.
        trusting = replace(group, trusts_masks=True)
        pools = yield from _pool_levels(used, categorical, trusting)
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
    if compared:
        (is_exposed,) = yield from exposed([arm_cells(complete, analysis, checked.arms)], group)
        checked.shows_arms = not is_exposed
        # Without other terms, the estimate gives the outcomes by arm, and so the other site's.
        is_crude = list(checked.columns) == [compared] and analysis.settings.regression != "cox"
        if is_exposed and is_crude and not group.is_masked:
            return replace(checked, refusal=too_few_outcomes(group))
    yield from _check_incomplete_rows(checked, analysis, group)
    return checked


def too_few_outcomes(group: Group) -> Message:
    """Return the one refusal for all causes that lie in a site's outcomes."""
    remedy = "it needs more sites, or more complete records of each outcome"
    return Message(too_few(group.least_records), remedy)


def _references(rows: Rows, analysis: Analysis) -> dict[str, str]:
    """Return the job's references. The default is the first listed value, also among bands."""
    references = {}
    for name in analysis.terms:
        listed = analysis.listed_values(name)
        if listed and listed[0] in rows.variables[name].levels[1:]:
            references[name] = listed[0]
    return references | dict(analysis.settings.references)


def _pool_levels(used: Rows, names: Sequence[str], group: Group) -> Computation[Pools]:
    """Agree on the levels that share a term."""
    if group.version >= MINIMAL_WITHHOLDING:
        return (yield from merged_levels(used, names, group))
    pools = yield from widen_pools([used], no_pools(used, names), group)
    return {name: Suppression.of_pool(pool, 1).pools for name, pool in pools.items()}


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
    """Return the columns that have no row outside one pool, and so nothing to compare."""
    names = [name for name, lines in pools.items() if np.bincount(lines).max() > 1]
    if not names:
        return []
    has_others = []
    for name in names:
        pool_of_row = pools[name][used.variables[name].level_indices()]
        has_others.append((pool_of_row != np.bincount(pools[name]).argmax()).any())
    sites = yield np.array(has_others, np.int64)
    return [name for name, count in zip(names, sites, strict=True) if not count]


def _merge_levels(checked: Checked, pools: Pools, min_records: int) -> None:
    """Make each pool one level, named like "north or south"."""
    variables = dict(checked.rows.variables)
    for name, lines in pools.items():
        variable = variables[name]
        if np.bincount(lines).max() == 1:
            continue
        firsts, old_to_new = np.unique(lines[:-1], return_inverse=True)  # without "missing"
        levels = []
        for first in firsts:
            members = [variable.levels[line] for line in np.flatnonzero(lines[:-1] == first)]
            merged = " or ".join(members)
            levels.append(merged)
            if checked.references.get(name) in members:
                checked.references[name] = merged
            if len(members) > 1:
                text = f"The regression is coarser: it takes {name}={merged} as one value"
                checked.notes.append(Message(f"{text}. Otherwise {too_few(min_records)}."))
        values = np.append(old_to_new, np.nan)[variable.level_indices()]
        variables[name] = Variable(variable.column, values, tuple(levels))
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
    must_match = bool(is_exposed) and (
        not group.is_masked or analysis.settings.regression == "linear"
    )

    # Curves and an evaluation print outcomes of all rows. Table 1 by arm has no outcomes.
    if checked.shows_arms and (analysis.evaluates or analysis.settings.curves):
        if not is_exposed:
            cells = arm_cells(incomplete, analysis, checked.arms)
            (is_exposed,) = yield from exposed([cells], group)
        checked.shows_arms = not is_exposed

    complete = checked.rows.only(checked.is_complete)
    if not group.checks_parts:
        return
    is_protected = analysis.is_secure or checked.rows.patients < group.least_records
    drops_out = is_protected and len(incomplete) > 0 and len(complete) == 0
    sites, dropouts = yield np.array([len(complete) > 0, drops_out], np.int64)
    checked.hides_dropouts = bool(sites >= MIN_MASKED_SITES)
    if dropouts and checked.hides_dropouts:
        (incomplete_sites,) = yield np.array([len(incomplete) > 0], np.int64)
        if checked.exposes_incomplete or incomplete_sites < MIN_MASKED_SITES:
            if analysis.evaluates:
                checked.hides_dropouts = False
            else:
                must_match = True

    if must_match:
        sparse = yield from _sparse_columns(complete, checked.columns, group)
        # A regression of a single site is not worth a Table 1 without the others.
        if sparse or sites < 2:
            checked.refusal = too_few_outcomes(group)
        checked.only_complete = not checked.refusal
