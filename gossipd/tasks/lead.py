"""Whether a model knows more than the constant answer, or only looks so by chance.

The lead is a test statistic in standard errors: about N(0, 1) if outputs and targets are
unrelated. It is computed at every evaluation, so it must do without resampling. Records of one
group count as one.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

import torch

if TYPE_CHECKING:
    from torch import Tensor

    from gossipd.tasks.scoring import Predictions
    from gossipd.tasks.task import Task


def lead(task: Task, seen: Predictions, constant: Predictions) -> float:
    """How closely the ranks of the outputs follow the targets (of two classes, this is the
    Mann-Whitney test of the AUROC). If the task cannot pair them: how much lower the loss is."""
    if not seen.outputs.isfinite().all():
        return 0.0
    if (paired := task.paired(seen.outputs, seen.y)) is None:
        gains = task.losses(constant.outputs, seen.y) - task.losses(seen.outputs, seen.y)
        return _ratio(gains.sum(), _squares(gains.double(), seen.groups))
    scores, targets = (columns - columns.mean(1, keepdim=True) for columns in map(_ranks, paired))
    products = (scores * targets).sum(0)
    # The variance over all permutations, if the columns are independent. It is exact for one.
    variance = (scores.square().sum(1) * targets.square().sum(1)).sum() / max(1, len(seen) - 1)
    if len(scores) > 1 or seen.groups is not None:
        variance = variance.maximum(_squares(products, seen.groups))
    return _ratio(products.sum(), variance)


def _ranks(columns: Tensor) -> Tensor:
    """Of values [n, m], twice the ranks in each column, float64 [m, n]; ties share their mean."""
    rows = columns.T.contiguous()
    ordered = rows.sort().values
    return (
        torch.searchsorted(ordered, rows) + torch.searchsorted(ordered, rows, right=True)
    ).double()


def _squares(terms: Tensor, groups: Tensor | None) -> Tensor:
    """The variance of the sum of terms with mean 0, which depend on each other within groups."""
    if groups is not None:
        terms = torch.unique(groups, return_inverse=True)[1].bincount(terms)
    return terms.square().sum()


def _ratio(total: Tensor, variance: Tensor) -> float:
    return float(total) / math.sqrt(variance) if variance > 0 else 0.0
