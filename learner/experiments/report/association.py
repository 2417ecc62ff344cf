"""Tests whether one measure of a client predicts another, over the clients of many runs.

An example: does a sharper minimum go with a lower accuracy? Clients are compared only within a run,
because different runs differ in everything else. The confidence interval comes from a bootstrap
that draws whole runs (Efron and Tibshirani 1993, section 8.3).
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass

Measures = dict[str, list[float]]  # for one run: each measure's value at each client
DRAWS = 2000  # bootstrap samples


@dataclass(frozen=True, slots=True)
class Association:
    """The mean rank correlation (Spearman's) within runs, with its 95 % interval."""

    measure: str  # the name of the predicting measure
    target: str  # the name of the predicted measure
    correlation: float
    low: float
    high: float
    runs: int  # the number of runs that were used

    @property
    def verdict(self) -> str:
        """The result in words."""
        if self.low <= 0 <= self.high:
            return "no evidence"
        direction = "higher" if self.correlation > 0 else "lower"
        strength = "weakly" if abs(self.correlation) < 0.3 else "clearly"
        return f"{strength} {direction}"


def associate(runs: Sequence[Measures], measure: str, target: str) -> Association | None:
    """Correlate two measures. None if fewer than two runs have at least three clients with both."""
    import numpy as np
    from scipy.stats import spearmanr

    correlations = []
    for measures in runs:
        predictors = measures.get(measure, [])
        targets = measures.get(target, [])
        pairs = [(a, b) for a, b in zip(predictors, targets, strict=False) if math.isfinite(a + b)]
        do_both_vary = len({a for a, _ in pairs}) > 1 and len({b for _, b in pairs}) > 1
        if len(pairs) >= 3 and do_both_vary:
            correlations.append(float(spearmanr(*zip(*pairs, strict=True)).statistic))
    if len(correlations) < 2:
        return None
    values = np.array(correlations)
    random = np.random.default_rng(0)
    means = values[random.integers(0, len(values), (DRAWS, len(values)))].mean(1)
    low, high = np.quantile(means, [0.025, 0.975])
    return Association(
        measure, target, float(values.mean()), float(low), float(high), len(correlations)
    )
