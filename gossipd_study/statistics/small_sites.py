"""Decides which sites share an intercept, and which add only zeros to a regression.

With an intercept of its own, or as a stratum of Cox's regression, a site compares its rows only
with each other. If they all have the same outcome, it is an *idle site*: it adds zeros, which the
masks of three contributing sites hide. The estimates are still those of the pooled rows.

A shared intercept puts the plain sums of its sites into the totals, so a large site could subtract
its own and read those of a single small one. Sites therefore share one only in two cases:

- many intercepts of a few rows each inflate odds ratios, up to their square for pairs. So in a
  logistic regression, small sites join the first large one if they are enough to hide each other;
- if too few sites would contribute to hide an idle one, all share one intercept.

A site is *small* by its number of rows, never by their outcomes, so it may be named.
"""

from __future__ import annotations

import numpy as np

from gossipd_study.statistics.computation import Computation, Group, total_of_counts
from gossipd_study.statistics.disclosure import MIN_MASKED_SITES, exposed, patients_behind
from gossipd_study.statistics.rows import Mask, Rows
from learner.job.analysis import Analysis

# Intercepts of n rows each inflate a log odds ratio by about n / (n − 1): here by a tenth.
MIN_ROWS_FOR_INTERCEPT = 10


def informative_rows(complete: Rows, analysis: Analysis, *, shares_intercept: bool) -> Rows:
    """Return a site's complete rows, or none if the site is idle."""
    kind = analysis.settings.regression
    y = complete.variables[analysis.outcome].values
    has_one_outcome = not y.any() or (kind == "logistic" and y.all())
    if has_one_outcome and kind != "linear" and not shares_intercept:
        return complete.only(np.zeros(len(y), np.bool_))
    return complete


def outcome_cells(rows: Rows, analysis: Analysis) -> list[int]:
    """Count this site's patients in the cells that a regression forms by the outcome."""
    kind = analysis.settings.regression
    if kind == "linear":
        return patients_behind(rows, analysis.outcome)
    has_event = rows.variables[analysis.outcome].values > 0
    if kind == "logistic":
        return [rows.patients_among(has_event), rows.patients_among(~has_event)]
    return [rows.patients_among(has_event), rows.patients]


def gather_flags(group: Group, *flags: bool) -> Computation[Mask]:
    """Share this site's flags, and return those of all sites: [flags, sites]."""
    own = np.zeros((len(flags), len(group.sites)), np.int64)
    own[:, group.own] = flags
    total = yield from total_of_counts(own)
    return total > 0


def sharing_sites(complete: Rows, analysis: Analysis, group: Group) -> Computation[tuple[str, ...]]:
    """Agree on the sites that share an intercept."""
    kind = analysis.settings.regression
    if kind != "cox" and not analysis.settings.site_effects:
        return group.sites
    if kind in ("cox", "linear") or not group.checks_parts or not group.is_masked:
        return ()

    contributes = len(informative_rows(complete, analysis, shares_intercept=False)) > 0
    is_idle = len(complete) > 0 and not contributes
    is_protected = analysis.is_secure or complete.patients < group.least_records
    is_small = 0 < len(complete) < MIN_ROWS_FOR_INTERCEPT
    total = yield np.array([contributes, is_idle, is_idle and is_protected, is_small], np.int64)
    contributors, idle_sites, protected_idle_sites, small_sites = total.tolist()
    if protected_idle_sites and contributors < MIN_MASKED_SITES <= contributors + idle_sites:
        return group.sites
    if kind == "logistic" and small_sites >= MIN_MASKED_SITES:
        return (yield from _small_sites_with_host(complete, analysis, group))
    return ()


def _small_sites_with_host(
    complete: Rows, analysis: Analysis, group: Group
) -> Computation[tuple[str, ...]]:
    """Return the small sites and the first large one, or none if that would expose patients."""
    is_large = len(complete) >= MIN_ROWS_FOR_INTERCEPT
    (small_patients,) = yield np.array([0 if is_large else complete.patients], np.int64)
    if small_patients < 2 * group.least_records:  # one outcome is too rare, so do not ask which
        return ()
    has_rows, keeps_own = yield from gather_flags(group, len(complete) > 0, is_large)
    keeps_own[keeps_own.argmax()] = False
    if analysis.is_secure and 0 < keeps_own.sum() < MIN_MASKED_SITES:
        return ()  # their sums would be those of Table 1 less those of the sharing sites

    # Count the outcomes of the sharing sites, and those of the others.
    cells = np.zeros((2, 2), np.int64)
    cells[int(keeps_own[group.own])] = outcome_cells(complete, analysis)
    (is_exposed,) = yield from exposed([cells], group)
    if is_exposed:
        return ()
    sites_by_outcome = yield np.minimum(cells[0], 1)
    if not sites_by_outcome.all():  # the shared intercept would be infinite
        return ()
    if not keeps_own.any():
        return group.sites
    return tuple(group.sites[index] for index in np.flatnonzero(has_rows & ~keeps_own))
