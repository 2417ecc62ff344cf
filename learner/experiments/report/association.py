"""Test whether one measure of a client predicts another, over the clients of many runs.

Clients of one run are compared with each other only: runs differ in everything else. The interval
is that of a bootstrap which draws whole runs (Efron and Tibshirani 1993, section 8.3).
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass

Measures = dict[str, list[float]]
DRAWS = 2000


@dataclass(frozen=True, slots=True)
class Association:
    """The mean rank correlation (Spearman's) within runs, with its 95 % interval."""

    measure: str
    target: str
    correlation: float
    low: float
    high: float
    runs: int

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
        if len(pairs) >= 3 and len(set(predictors)) > 1 and len(set(targets)) > 1:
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
