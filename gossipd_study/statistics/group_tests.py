"""Tests whether a column differs between groups of patients, for the p values of Table 1.

The tests need only counts, means and deviations, which the sites have already summed.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
from scipy import special

from gossipd_study.statistics.computation import Integers
from gossipd_study.statistics.figures import rounded
from gossipd_study.statistics.summaries import Moments

MIN_EXPECTED = 5  # rows in a cell, for the chi-squared test (Cochran, 1954)

Test = tuple[str, float | None]  # its name and p
NO_TEST = ("", None)


def compare_means(groups: Sequence[Moments]) -> Test:
    """Test for equal means without assuming equal variances: Welch's t test or ANOVA (1951)."""
    group_count = len(groups)
    counts = np.array([group.count for group in groups])
    means = np.array([group.mean for group in groups])
    variances = np.square([group.deviation for group in groups]) / counts  # of the means
    if group_count == 2 and variances.any():
        freedom = variances.sum() ** 2 / (variances**2 / (counts - 1)).sum()  # Satterthwaite's
        t_squared = (means[0] - means[1]) ** 2 / variances.sum()
        p = special.fdtrc(1, freedom, t_squared)  # the upper tail of the F distribution
        return "Welch's t test", rounded(p)
    if group_count < 2 or not variances.all():
        return NO_TEST

    precisions = 1 / variances
    weights = precisions / precisions.sum()
    grand_mean = (weights * means).sum()
    between_groups = ((means - grand_mean) ** 2 / variances).sum() / (group_count - 1)
    correction = ((1 - weights) ** 2 / (counts - 1)).sum() / (group_count**2 - 1)
    f_statistic = between_groups / (1 + 2 * (group_count - 2) * correction)
    p = special.fdtrc(group_count - 1, 1 / (3 * correction), f_statistic)
    return "Welch's ANOVA", rounded(p)


def compare_counts(counts: Integers) -> Test:
    """Test a table [levels, groups] for independence: by χ², or Fisher's test if small and 2×2."""
    counts = counts[counts.any(1)][:, counts.any(0)]  # without empty levels and groups
    if min(counts.shape) < 2:
        return NO_TEST
    expected = np.outer(counts.sum(1), counts.sum(0) / counts.sum())
    if counts.shape == (2, 2) and expected.min() < MIN_EXPECTED:
        from scipy.stats import fisher_exact  # a slow import

        return "Fisher's exact test", rounded(fisher_exact(counts).pvalue)
    freedom = (counts.shape[0] - 1) * (counts.shape[1] - 1)
    chi_square = ((counts - expected) ** 2 / expected).sum()
    return "chi-squared test", rounded(special.chdtrc(freedom, chi_square))
