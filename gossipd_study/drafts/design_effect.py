"""How many rows of a table with groups of records are worth one independent row.

The L2 penalty falls with the number of rows. But three similar visits of a patient tell little more
than one, and a network with a third of the penalty learns the patients by heart. So the draft
multiplies it by the design effect of a regression, 1 + (m − 1) · ρx · ρy (Moulton, 1986): m rows a
group, whose inputs and outcomes have these correlations within groups.
"""

from __future__ import annotations

import statistics

import numpy

from learner.data.tables.files.cells import Numbers, Places
from learner.data.tables.matching import MatchedTable

# The penalty also shrinks inputs that vary within a group, and no larger factor was measured.
MAX_DESIGN_EFFECT = 4


def design_effect(fitted: MatchedTable, *, least: int) -> int:
    """Estimate the design effect of a table, whose columns `fitted.values` has as numbers.

    All members can work it out from the job's penalty. To reveal little of the records, it is
    rounded to a whole number, and is 1 for a table with fewer than `least` groups."""
    if fitted.group is None:
        return 1
    _, ids, has_id = fitted.group  # both arrays have an entry for each row
    group_ids, group_of_row = numpy.unique(ids[has_id], return_inverse=True)
    input_correlations = []
    outcome_correlations = []
    for name, values in fitted.values.items():
        correlation = _intraclass_correlation(group_of_row, values[has_id])
        if correlation is None:
            continue
        if fitted.columns[name].predict:
            outcome_correlations.append(correlation)
        else:
            input_correlations.append(correlation)
    if len(group_ids) < least or not input_correlations or not outcome_correlations:
        return 1
    group_count = len(group_ids) + int((~has_id).sum())  # a row without an id is its own group
    rows_per_group = len(ids) / group_count
    rho_x = statistics.fmean(input_correlations)
    rho_y = statistics.fmean(outcome_correlations)
    return min(MAX_DESIGN_EFFECT, round(1 + (rows_per_group - 1) * rho_x * rho_y))


def _intraclass_correlation(group_of_row: Places, values: Numbers) -> float | None:
    """Estimate the correlation of two rows of one group, from 0 to 1.

    Returns None if no group has two values, or if all values are equal."""
    is_known = numpy.isfinite(values)
    group_of_row = group_of_row[is_known]
    values = values[is_known]
    group_sizes = numpy.bincount(group_of_row)
    degrees_of_freedom = len(values) - numpy.count_nonzero(group_sizes)
    if degrees_of_freedom == 0 or numpy.ptp(values) == 0:
        return None
    group_sums = numpy.bincount(group_of_row, weights=values)
    deviations = values - group_sums[group_of_row] / group_sizes[group_of_row]
    variance_within = (deviations**2).sum() / degrees_of_freedom
    # The share of the variance that lies between groups.
    return max(0.0, float(1 - variance_within / values.var(ddof=1)))
