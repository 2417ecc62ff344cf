"""How many rows of a table with groups are worth one independent row.

The penalty falls with the number of rows. But three similar visits of a patient tell little more
than one, and a network with a third of the penalty learns the patients by heart. So the draft
multiplies it by the design effect of a regression, 1 + (m − 1) · ρx · ρy (Moulton, 1986): m rows a
group, whose inputs and outcomes have these correlations within groups.
"""

from __future__ import annotations

import statistics

import numpy

from learner.data.tables.files.cells import Numbers, Places
from learner.data.tables.matching import Fit

# The penalty also shrinks inputs that vary within a group, and no larger factor was measured.
MOST = 4


def design_effect(found: Fit, *, least: int) -> int:
    """A whole number, because all members read it; 1 with fewer than `least` groups."""
    if found.group is None:
        return 1
    _, ids, has_id = found.group
    different, groups = numpy.unique(ids[has_id], return_inverse=True)
    inputs: list[float] = []
    outcomes: list[float] = []
    for name, values in found.values.items():
        if (correlation := _within(groups, values[has_id])) is not None:
            (outcomes if found.columns[name].predict else inputs).append(correlation)
    if len(different) < least or not (inputs and outcomes):
        return 1
    rows = len(ids) / (len(different) + int((~has_id).sum()))
    return min(MOST, round(1 + (rows - 1) * statistics.fmean(inputs) * statistics.fmean(outcomes)))


def _within(groups: Places, values: Numbers) -> float | None:
    """The correlation of two rows of one group, from 0 to 1; None if the values cannot tell."""
    is_known = numpy.isfinite(values)
    groups, values = groups[is_known], values[is_known]
    sizes = numpy.bincount(groups)
    repeats = len(values) - numpy.count_nonzero(sizes)
    if not repeats or not numpy.ptp(values):
        return None
    means = numpy.bincount(groups, values)[groups] / sizes[groups]
    return max(0.0, float(1 - ((values - means) ** 2).sum() / repeats / values.var(ddof=1)))
