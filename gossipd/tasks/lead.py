"""Tests whether a model beats the constant answer by more than chance.

The result, the model's *lead*, is a z-score: it is about N(0, 1) if outputs and targets are
unrelated. It is computed at every evaluation, so it must be cheap, and uses no resampling. A group
of records counts as one observation.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any

import numpy

if TYPE_CHECKING:
    from numpy.typing import NDArray

    from gossipd.tasks.scoring import Predictions
    from gossipd.tasks.task import Task


def lead(task: Task, seen: Predictions, constant: Predictions) -> float:
    """Return the lead. `seen` has the model's predictions, and `constant` has the constant answer
    for the same records.

    The test measures how closely the ranks of the outputs follow the targets. For two classes, this
    is the Mann-Whitney test of the AUROC. If the task cannot pair outputs with targets, the test
    measures how much lower the model's loss is than the constant answer's.
    """
    if not seen.outputs.isfinite().all():
        return 0.0
    groups = None if seen.groups is None else seen.groups.numpy()
    if (paired := task.paired(seen.outputs, seen.y)) is None:
        gains = task.losses(constant.outputs, seen.y) - task.losses(seen.outputs, seen.y)
        return _z_score(float(gains.sum()), _variance_of_sum(gains.double().numpy(), groups))
    scores = _centred_ranks(paired[0].numpy())
    # The targets of a survival task are not ranked. Their ranks would also reward a model that only
    # knows which records are censored early.
    targets = paired[1].numpy().T if task.has_events else _centred_ranks(paired[1].numpy())
    products = (scores * targets).sum(0)
    # Without a relation, every pairing of scores and targets is equally likely. This is the
    # variance of the summed products over these pairings. It is exact for one column, and assumes
    # independent columns otherwise.
    variance = float((scores**2).sum(1) @ (targets**2).sum(1)) / max(1, len(seen) - 1)
    # If records or columns may depend on each other, also estimate the variance from the data, and
    # use the larger value.
    if len(scores) > 1 or groups is not None or task.has_events:
        variance = max(variance, _variance_of_sum(products, groups))
    return _z_score(float(products.sum()), variance)


def _centred_ranks(columns: NDArray[Any]) -> NDArray[Any]:
    """Rank values [n, m] within each column. Returns 2·(rank − mean rank), float64 [m, n]. Tied
    values share their mean rank.
    """
    doubled_ranks = numpy.empty(columns.shape[::-1])
    for ranks, values in zip(doubled_ranks, numpy.ascontiguousarray(columns.T), strict=True):
        order = values.argsort()
        ordered = values[order]
        # The two searches count the smaller values, and the values that are not larger. Their sum
        # is 2·rank − 1 for ranks from 1, and its mean is n. So [5, 7, 7] gives [1, 4, 4].
        ranks[order] = ordered.searchsorted(ordered) + ordered.searchsorted(ordered, "right")
    return doubled_ranks - len(columns)


def _variance_of_sum(terms: NDArray[Any], groups: NDArray[Any] | None) -> float:
    """Estimate the variance of a sum of terms with mean 0. Terms of the same group may be
    correlated, so they are added up first.
    """
    if groups is not None:
        terms = numpy.bincount(numpy.unique(groups, return_inverse=True)[1], terms)
    return float(terms @ terms)


def _z_score(total: float, variance: float) -> float:
    return total / math.sqrt(variance) if variance > 0 else 0.0
