"""Each metric of `gossipd.tasks.metrics` as a ratio of two sums over records.

Sums can be added over sites. Once the totals are known, a site also knows how far each of its
records shifts the ratio (the delta method; for the AUROC this gives DeLong's variance).

Within sites, records are paired only with others of their site and fold, which the same model has
predicted. Pairs count 1 / the records among which they are formed, so that a site weighs by its
records and not by their square (van Elteren's weights).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np
from numpy.typing import NDArray
from torch import Tensor

from gossipd.tasks.hazards import concordant_pairs
from gossipd.tasks.risks import Risks
from gossipd.tasks.scoring import Scoring
from gossipd.tasks.survival import log_expected
from learner.statistics.evaluation.bins import Bins, from_top
from learner.statistics.fixed_point import Floats

Array = NDArray[Any]


@dataclass(frozen=True, slots=True)
class Ratio:
    """Σ top / Σ bottom, both [m, n], as the mean of those of the m questions that have a bottom.
    `indirect` is what a record changes in the tops of others. Terms `of_pairs` have each pair
    twice."""

    top: Array
    bottom: Array
    indirect: Array | float = 0.0
    of_pairs: bool = False

    @classmethod
    def mean(cls, values: Array) -> Ratio:
        """The mean of one value for each record."""
        return cls(values[None], np.ones((1, len(values)), bool))

    def sums(self) -> Floats:
        """This site's terms, [2, m]."""
        return np.stack([self.top.sum(1, float), self.bottom.sum(1, float)])

    def shifts(self, totals: Floats) -> Floats:
        """What each record adds to the error of the ratio with these totals of `sums`, [n]."""
        top, bottom = totals
        scale = np.divide(1, bottom, out=np.zeros(len(bottom)), where=bottom > 0)[:, None]
        each = (self.top + self.indirect - top[:, None] * scale * self.bottom) * scale
        shifts: Floats = each.sum(0) * (1 + self.of_pairs) / np.count_nonzero(scale)
        return shifts


def within_site(outputs: Tensor, y: Tensor, folds: Array, scoring: Scoring) -> dict[str, Ratio]:
    """The metrics by which models are compared. They need nothing of other sites."""
    task = scoring.task
    found = {"loss": Ratio.mean(task.losses(outputs, y).double().numpy())}
    if (right := task.correct(outputs, y)) is not None:
        found["accuracy"] = Ratio.mean(right.double().numpy())
    said, truth = task.for_metrics(outputs, y, scoring)
    if task.gives_probabilities:
        risks = Risks.of(said, truth)
        errors = np.square(risks.probabilities - risks.truth)
        found["brier"] = Ratio.mean(errors.sum(0) if risks.are_classes else errors.mean(0))
        found["log_loss"] = found["loss"]
        if not risks.are_classes:
            found["auroc"] = _by_fold(lambda at: _own_pairs(risks, at), folds, len(errors))
    elif task.has_events:
        found["c_index"] = _by_fold(
            lambda at: concordant_pairs(said[at, 0], *y[at].unbind(1))[:, None], folds, 1
        )
        at_risk = log_expected(said[:, 0], y).exp().numpy()
        found["loss"] = replace(found["loss"], indirect=at_risk - at_risk.mean())
    elif task.main_figure(outputs.shape[1]) == "r2":
        found["mean_absolute_error"] = Ratio.mean((said - truth).double().abs().mean(1).numpy())
        found["r2"] = explained(said, truth, truth.double().mean(0).numpy())
    return found


def explained(said: Tensor, truth: Tensor, means: Floats) -> Ratio:
    """R² of numbers [n, k], whose variance is taken around the `means` [k]."""
    squares = np.square(truth.numpy() - means).T
    return Ratio(squares - (said.double() - truth).square().numpy().T, squares)


def of_decisions(risks: Risks, *, has_classes: bool) -> dict[str, Ratio]:
    """The metrics that count right and wrong decisions."""

    def recall(said: Array, truth: Array) -> Ratio:
        return Ratio(said & truth, truth)

    def f1(said: Array, truth: Array) -> Ratio:
        return Ratio(np.int8(2) * (said & truth), said.astype(np.int8) + truth)

    events = risks.said, risks.truth
    if risks.are_classes:
        return {"balanced_accuracy": recall(*events), "macro_f1": f1(*events)}
    both = tuple(np.concatenate([one, ~one]) for one in events)
    return {
        "sensitivity": recall(*events),
        "specificity": recall(~risks.said, ~risks.truth),
        "balanced_accuracy": recall(*both),
        "macro_f1": f1(*(both if has_classes else events)),
    }


def of_ranks(bins: Sequence[Bins], truth: Array) -> dict[str, Ratio]:
    """The metrics that compare each record with those of all sites."""
    right, pairs = np.stack([*map(_pairs, bins, truth)], 1)
    precisions, events, indirect = np.stack([*map(_precisions, bins, truth)], 1)
    return {
        "auroc": Ratio(right, pairs, of_pairs=True),
        "average_precision": Ratio(precisions, events, indirect),
    }


def _pairs(bins: Bins, is_event: Array) -> Floats:
    """For each record, [2, n]: its pairs with the other outcome that are in order, and all."""
    lower = (bins.others.cumsum() - bins.others / 2)[bins.of_record]
    higher = (from_top(bins.events) - bins.events / 2)[bins.of_record]
    pairs = np.where(is_event, bins.others.sum(), bins.events.sum())
    return np.stack([np.where(is_event, lower, higher), pairs])


def _precisions(bins: Bins, is_event: Array) -> Floats:
    """The three terms of the average precision's `Ratio`, [3, n]."""
    at, called = bins.of_record, from_top(bins.sizes).clip(1)
    precision, weight = from_top(bins.events) / called, bins.events / called
    indirect = is_event * weight.cumsum()[at] - (weight * precision).cumsum()[at]
    return np.stack([is_event * precision[at], is_event & bins.others.any(), indirect])


def _own_pairs(risks: Risks, chosen: Array) -> Floats:
    found = []
    for scores, is_event in zip(risks.scores[:, chosen], risks.truth[:, chosen], strict=True):
        ranks = np.unique(scores, return_inverse=True)[1]
        counts = np.bincount(2 * ranks + is_event, minlength=2 * len(ranks))
        found.append(_pairs(Bins(counts[1::2], counts[::2], ranks), is_event))
    return np.stack(found, 1)


def _by_fold(pairs_of: Callable[[Array], Floats], folds: Array, questions: int) -> Ratio:
    terms = np.zeros((2, questions, len(folds)))
    for fold in np.unique(folds):
        chosen = np.flatnonzero(folds == fold)
        terms[..., chosen] = pairs_of(chosen) / len(chosen)
    right, pairs = terms
    return Ratio(right, pairs, of_pairs=True)
