"""Chooses the arms of a regression, describes the outcome in each, and compares their risks.

Unlike other levels, arms never share a term: an arm that is too small is left out with its rows.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from gossipd.messages import Message, Remedy
from gossipd_study.answer.statistics import Arm, Interval
from gossipd_study.statistics.computation import Computation, Group, Integers
from gossipd_study.statistics.disclosure import exposed, too_few
from gossipd_study.statistics.figures import NORMAL_95, rounded
from gossipd_study.statistics.fixed_point import Floats, total_of_floats
from gossipd_study.statistics.rows import OTHER, Rows
from gossipd_study.statistics.small_sites import outcome_cells
from learner.job.analysis import Analysis

MORE_RECORDS = Remedy(
    "Add records or sites, adjust for no column with a few missing values, or ask for a lower"
    " statistics.least_records.",
    page="Add records or sites, adjust for no column with a few missing values, or ask for a lower"
    " threshold under “Small numbers” in the plan.",
)


def split_by_arm(rows: Rows, analysis: Analysis) -> dict[str, Rows]:
    """Return this site's rows at each level of the compared column."""
    variable = rows.variables[analysis.settings.compare]
    return {arm: rows.only(variable.values == level) for level, arm in enumerate(variable.levels)}


def arm_cells(rows: Rows, analysis: Analysis, arms: Sequence[str]) -> list[int]:
    """Count this site's patients in the cells on which the outcomes of these arms rest."""
    by_arm = split_by_arm(rows, analysis)
    cells = []
    for arm in arms:
        part = by_arm[arm]
        cells += outcome_cells(part, analysis)
        if analysis.time:
            cells.append(part.patients_among(part.variables[analysis.outcome].values == 0))
    return cells


def choose_arms(
    complete: Rows, used: Rows, analysis: Analysis, group: Group, notes: list[Message]
) -> Computation[tuple[list[str], list[str]]]:
    """Return the arms that can have an estimate, and those whose rows must be left out.

    `used` are the `complete` rows, or none at an idle site. The reasons are appended to `notes`."""
    name = analysis.settings.compare
    levels = complete.variables[name].levels
    patients = [part.patients for part in split_by_arm(used, analysis).values()]
    are_exposed = yield from exposed(patients, group)
    own_flags = [len(part) > 0 for part in split_by_arm(complete, analysis).values()]
    sites = yield np.array(own_flags, np.int64)
    using_sites = yield np.minimum(patients, 1)

    kept = []
    left_out = []
    for level in np.flatnonzero(sites):
        arm = levels[level]
        text = f"The regression leaves out the arm {name}={arm}"
        if arm == OTHER:
            text = f"The regression leaves out records with a {name} that the study does not list."
            notes.append(Message(text, "Each site should match its values to the study's arms."))
        elif are_exposed[level]:
            notes.append(Message(f"{text}: {too_few(group.least_records)}.", MORE_RECORDS))
        elif not using_sites[level]:
            notes.append(Message(f"{text}, which cannot be compared within a site."))
        else:
            kept.append(arm)
            continue
        left_out.append(arm)
    return kept, left_out


def describe_arms(
    complete: Rows, analysis: Analysis, names: Sequence[str]
) -> Computation[list[Arm]]:
    """Total the records, outcomes and exposures of each arm. Its cells must not be exposed."""
    settings = analysis.settings
    by_arm = split_by_arm(complete, analysis)
    own = []
    for name in names:
        part = by_arm[name]
        size = part.variables[settings.exposure].values.sum() if settings.exposure else len(part)
        own.append((len(part), part.variables[analysis.outcome].values.sum(), size))
    totals = yield from total_of_floats(own)
    return [
        Arm(
            name,
            int(records),
            events=None if settings.regression == "linear" else round(outcomes),
            exposure=rounded(size) if settings.exposure else None,
            mean=None if settings.regression == "cox" else rounded(outcomes / size),
        )
        for name, (records, outcomes, size) in zip(names, totals.tolist(), strict=True)
    ]


def with_risks(arms: Sequence[Arm]) -> list[Arm]:
    """Add each arm's risk, and its ratio to and difference from the first's, for independent rows.

    The intervals are Wilson's, Katz's (on the log scale) and Newcombe's (from Wilson's)."""
    risks = _risks(arms)
    records = np.array([arm.records for arm in arms])
    variances = risks * (1 - risks) / records
    weight = NORMAL_95 * NORMAL_95 / records
    margins = np.sqrt(weight * risks * (1 - risks) + weight * weight / 4)
    lows = np.maximum(0, (risks + weight / 2 - margins) / (1 + weight))
    highs = (risks + weight / 2 + margins) / (1 + weight)
    below = risks - lows
    above = highs - risks

    described = []
    for index, arm in enumerate(arms):
        arm = replace(arm, risk=_interval(risks[index], lows[index], highs[index]))
        if index:
            difference = risks[index] - risks[0]
            low = difference - math.hypot(below[index], above[0])
            high = difference + math.hypot(above[index], below[0])
            ratio = _risk_ratio(risks, np.diag(variances), index, NORMAL_95)
            arm = replace(arm, risk_ratio=ratio, risk_difference=_interval(difference, low, high))
        described.append(arm)
    return described


def with_clustered_risks(
    arms: Sequence[Arm], complete: Rows, analysis: Analysis, clusters: int, quantile: float
) -> Computation[list[Arm]]:
    """Add the same figures as `with_risks`, with Wald's intervals from errors clustered by id.

    An interval reaches `quantile` standard errors to each side. An arm with only one outcome has
    no such error, and so no figures."""
    risks = _risks(arms)
    variable = complete.variables[analysis.settings.compare]
    y = complete.variables[analysis.outcome].values
    ids: Integers = np.arange(len(y)) if complete.ids is None else complete.ids
    by_cluster = []  # how far each cluster moves an arm's risk
    for arm, risk in zip(arms, risks, strict=True):
        is_in_arm = variable.values == variable.levels.index(arm.value)
        by_cluster.append(np.bincount(ids, is_in_arm * (y - risk) / arm.records))
    influence = np.array(by_cluster)
    covariance = yield from total_of_floats(influence @ influence.T)
    records = sum(arm.records for arm in arms)
    covariance *= clusters / (clusters - 1) * (records - 1) / (records - len(arms))

    def wald(value: float, variance: float, lowest: float) -> Interval:
        margin = quantile * math.sqrt(max(0, variance))
        return _interval(value, max(lowest, value - margin), min(1, value + margin))

    has_error = (risks > 0) & (risks < 1)
    described = []
    for index, arm in enumerate(arms):
        if has_error[index]:
            arm = replace(arm, risk=wald(risks[index], covariance[index, index], 0))
        if index and has_error[index] and has_error[0]:
            variance = covariance[index, index] + covariance[0, 0] - 2 * covariance[0, index]
            difference = wald(risks[index] - risks[0], variance, -1)
            ratio = _risk_ratio(risks, covariance, index, quantile)
            arm = replace(arm, risk_ratio=ratio, risk_difference=difference)
        described.append(arm)
    return described


def _risks(arms: Sequence[Arm]) -> Floats:
    return np.array([(arm.events or 0) / arm.records for arm in arms])


def _risk_ratio(risks: Floats, covariance: Floats, index: int, quantile: float) -> Interval | None:
    """Return an arm's risk over the first's, by the delta method; None if it has no interval."""
    pair = [index, 0]
    if not risks[pair].all():
        return None
    gradient = np.array([1, -1]) / risks[pair]
    variance = math.fsum((np.outer(gradient, gradient) * covariance[np.ix_(pair, pair)]).flat)
    if variance <= 0:
        return None
    ratio = risks[index] / risks[0]
    factor = math.exp(quantile * math.sqrt(variance))
    return _interval(ratio, ratio / factor, ratio * factor)


def _interval(value: float, low: float, high: float) -> Interval:
    return Interval(rounded(value), rounded(low), rounded(high))
