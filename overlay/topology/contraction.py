"""Estimates how fast gossip averaging converges on a graph, by the power method on sparse rows.

`mixing_matrix.spectral_gap` is exact, but needs numpy, which the daemon does not import.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from random import Random

Rows = Sequence[Mapping[int, float]]

# How many periods are applied to random values. Only the second half is measured, because by then
# mostly the slowest part of the disagreement remains.
ITERATIONS = 120
# If an iteration reduces the disagreement by this factor, the average is exact up to rounding.
EXACT = 1e-10


def estimated_contraction_gap(rounds: Sequence[Rows]) -> float:
    """Estimate 1 − f, where f is the factor by which an average round shrinks the disagreement's
    norm. If all rounds have the same graph, this is the spectral gap 1 − |λ₂|.

    `rounds[r][i]` maps other positions to the weights with which position i averages them in round
    r. Its own vector has the remaining weight. The error of the estimate is about 0.01. The result
    is 1.0 for fewer than two peers, and if a period gives the exact average.
    """
    count = len(rounds[0]) if rounds else 0
    if count < 2:
        return 1.0
    random = Random(1)
    values = _centred([random.random() for _ in range(count)])
    values, _ = _scaled(values)
    sum_of_logs = 0.0
    for iteration in range(ITERATIONS):
        for rows in rounds:
            values = _mixed(rows, values)
        values, norm = _scaled(_centred(values))
        if norm < EXACT:
            return 1.0
        if 2 * iteration >= ITERATIONS:
            sum_of_logs += math.log(norm)
    # The geometric mean of the measured factors, converted from one period to one round.
    return 1.0 - math.exp(sum_of_logs / (ITERATIONS - ITERATIONS // 2) / len(rounds))


def _mixed(rows: Rows, values: list[float]) -> list[float]:
    return [
        own + sum([weight * (values[other] - own) for other, weight in row.items()])
        for own, row in zip(values, rows, strict=True)
    ]


def _centred(values: list[float]) -> list[float]:
    mean = sum(values) / len(values)
    return [value - mean for value in values]


def _scaled(values: list[float]) -> tuple[list[float], float]:
    """Return the values scaled to norm 1, and their norm before the scaling."""
    norm = math.sqrt(sum([value * value for value in values]))
    return [value / norm for value in values] if norm else values, norm
