"""Writes each metric of a model as a ratio of two sums over records, so that sites can add theirs.

Sensitivity, for example, is Σ (is an event and is predicted as one) / Σ (is an event). AUROC is Σ
(pairs in the right order) / Σ (pairs of an event and a non-event). Once the totals over all sites
are known, a site can also compute each record's *influence*: how far it moves the ratio. The
influences give the variance (the delta method; for the AUROC it is DeLong's).

Most arrays are [questions, records], also those of `Risks`. A metric is the mean over its questions
(a macro average). The definitions are those of `gossipd.tasks.metrics`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import numpy as np
from numpy.typing import NDArray
from torch import Tensor

from gossipd.tasks.hazards import concordant_pairs
from gossipd.tasks.risks import Risks
from gossipd.tasks.scoring import Scoring
from gossipd.tasks.survival import log_expected
from gossipd_study.statistics.evaluation.bins import Bins, cumsum_from_top
from gossipd_study.statistics.fixed_point import Floats

Array = NDArray[Any]


@dataclass(frozen=True, slots=True)
class Ratio:
    """One site's terms of a metric Σ numerator / Σ denominator, both [questions, records]."""

    numerator: Array
    denominator: Array
    indirect: Array | float = 0.0  # how much a record changes the numerators of other records
    of_pairs: bool = False  # the terms count pairs, and each pair is counted at both its records

    @classmethod
    def mean(cls, values: Array) -> Ratio:
        """Return the ratio that is the mean of `values` [records]."""
        return cls(values[None], np.ones((1, len(values)), bool))

    def sums(self) -> Floats:
        """Sum the numerators and the denominators over this site's records: [2, questions]."""
        return np.stack([self.numerator.sum(1, float), self.denominator.sum(1, float)])

    def influences(self, totals: Floats) -> Floats:
        """Return each record's influence on the metric, given the `totals` of all sites' `sums`.

        For a ratio R = N / D, a record with the terms n and d has the influence (n − R d) / D.
        Questions with D = 0 are skipped."""
        numerators, denominators = totals[:, :, None]  # each [questions, 1]
        is_defined = denominators > 0
        inverse = np.divide(1, denominators, out=np.zeros_like(denominators), where=is_defined)
        values = numerators * inverse
        by_question = (self.numerator + self.indirect - values * self.denominator) * inverse
        factor = 2 if self.of_pairs else 1  # each pair is also in the terms of its other record
        influences: Floats = by_question.sum(0) * factor / np.count_nonzero(is_defined)
        return influences


def within_site(outputs: Tensor, y: Tensor, folds: Array, scoring: Scoring) -> dict[str, Ratio]:
    """Return the metrics whose terms need nothing from other sites. Models are compared by these.

    `outputs` [records, k] are one model's, `y` the targets, and `folds` each record's fold."""
    task = scoring.task
    metrics = {"loss": Ratio.mean(task.losses(outputs, y).double().numpy())}
    is_correct = task.correct(outputs, y)
    if is_correct is not None:
        metrics["accuracy"] = Ratio.mean(is_correct.double().numpy())

    predicted, truth = task.for_metrics(outputs, y, scoring)
    if task.gives_probabilities:
        risks = Risks.of(predicted, truth)
        squared_errors = np.square(risks.probabilities - risks.truth)
        metrics["brier"] = Ratio.mean(
            squared_errors.sum(0) if risks.are_classes else squared_errors.mean(0)
        )
        metrics["log_loss"] = metrics["loss"]
        if not risks.are_classes:  # a binary outcome, or several labels
            metrics["auroc"] = _pairs_within_folds(
                partial(_auroc_pairs, risks), folds, len(squared_errors)
            )
    elif task.has_events:  # a time to an event
        log_risks = predicted[:, 0]
        metrics["c_index"] = _pairs_within_folds(partial(_survival_pairs, log_risks, y), folds, 1)
        # In Cox's loss, a record also raises the losses of the events at which it is at risk.
        expected = log_expected(log_risks, y).exp().numpy()
        metrics["loss"] = replace(metrics["loss"], indirect=expected - expected.mean())
    elif task.main_figure(outputs.shape[1]) == "r2":  # the model predicts numbers
        absolute_errors = (predicted - truth).double().abs().mean(1)
        metrics["mean_absolute_error"] = Ratio.mean(absolute_errors.numpy())
        metrics["r2"] = r_squared(predicted, truth, truth.double().mean(0).numpy())
    return metrics


def r_squared(predicted: Tensor, truth: Tensor, means: Floats) -> Ratio:
    """Return R² for numbers [records, k], whose variance is taken around the `means` [k]."""
    total_squares = np.square(truth.numpy() - means).T
    residual_squares = (predicted.double() - truth).square().numpy().T
    return Ratio(total_squares - residual_squares, total_squares)


def decision_metrics(risks: Risks, *, has_classes: bool) -> dict[str, Ratio]:
    """Return the metrics that count right and wrong yes/no decisions.

    `has_classes` is false for a multi-label task. With two classes, the macro F1 averages over
    "yes" and "no"; with labels, only over each label's "yes"."""
    predicts_yes = risks.decided
    truth = risks.truth
    if risks.are_classes:  # more than two
        return {
            "balanced_accuracy": _recall(predicts_yes, truth),
            "macro_f1": _f1(predicts_yes, truth),
        }
    # Add the opposite of each question, so that a mean covers both answers.
    predicts_both = np.concatenate([predicts_yes, ~predicts_yes])
    truth_both = np.concatenate([truth, ~truth])
    return {
        "sensitivity": _recall(predicts_yes, truth),
        "specificity": _recall(~predicts_yes, ~truth),
        "balanced_accuracy": _recall(predicts_both, truth_both),
        "macro_f1": _f1(predicts_both, truth_both) if has_classes else _f1(predicts_yes, truth),
    }


def _recall(predicts_yes: Array, truth: Array) -> Ratio:
    return Ratio(predicts_yes & truth, truth)


def _f1(predicts_yes: Array, truth: Array) -> Ratio:
    true_positives = (predicts_yes & truth).astype(np.int8)
    return Ratio(2 * true_positives, predicts_yes.astype(np.int8) + truth)


def ranking_metrics(histograms: Sequence[Bins], truth: Array) -> dict[str, Ratio]:
    """Return the metrics that rank each record among all sites', from a histogram per question."""
    pair_terms = []
    precision_terms = []
    for bins, is_event in zip(histograms, truth, strict=True):
        pair_terms.append(_count_pairs(bins, is_event))
        precision_terms.append(_precision_terms(bins, is_event))
    concordant, pairs = np.stack(pair_terms, axis=1)
    precisions, events, indirect = np.stack(precision_terms, axis=1)
    return {
        "auroc": Ratio(concordant, pairs, of_pairs=True),
        "average_precision": Ratio(precisions, events, indirect),
    }


def _count_pairs(bins: Bins, is_event: Array) -> Floats:
    """Count each record's concordant pairs, and all its pairs: [2, records].

    A pair is an event and a non-event. It is concordant if the event has the higher score, and
    counts half if both are in one bin."""
    others_below = (bins.others.cumsum() - bins.others / 2)[bins.of_record]
    events_above = (cumsum_from_top(bins.events) - bins.events / 2)[bins.of_record]
    concordant = np.where(is_event, others_below, events_above)
    pairs = np.where(is_event, bins.others.sum(), bins.events.sum())
    return np.stack([concordant, pairs])


def _precision_terms(bins: Bins, is_event: Array) -> Floats:
    """Return the numerator, denominator and indirect term of the average precision: [3, records].

    That metric is the mean, over the events, of the precision with the event's bin as threshold."""
    own_bin = bins.of_record
    positives = cumsum_from_top(bins.sizes).clip(1)  # the records at or above each threshold
    precision = cumsum_from_top(bins.events) / positives
    numerator = np.where(is_event, precision[own_bin], 0.0)
    denominator = is_event & bins.others.any()  # undefined if all records are events
    # A record changes the precision of each event at or below it by
    # (is_event − precision) / positives.
    weight = bins.events / positives
    indirect = is_event * weight.cumsum()[own_bin] - (weight * precision).cumsum()[own_bin]
    return np.stack([numerator, denominator, indirect])


def _pairs_within_folds(
    count_pairs: Callable[[Array], Floats], folds: Array, questions: int
) -> Ratio:
    """Build a concordance from pairs within one fold, whose records the same model has predicted.

    `count_pairs` takes the indices of some records, and counts their concordant pairs and all their
    pairs: [2, questions, indices]. These are divided by the fold's size, so that a site weighs by
    its records and not by their square (van Elteren's weights)."""
    terms = np.zeros((2, questions, len(folds)))
    for fold in np.unique(folds):
        indices = np.flatnonzero(folds == fold)
        terms[..., indices] = count_pairs(indices) / len(indices)
    concordant, pairs = terms
    return Ratio(concordant, pairs, of_pairs=True)


def _auroc_pairs(risks: Risks, indices: Array) -> Floats:
    """Count the pairs among some of this site's records exactly, with a bin for each score."""
    by_question = []
    for scores, is_event in zip(risks.scores[:, indices], risks.truth[:, indices], strict=True):
        _, ranks = np.unique(scores, return_inverse=True)
        events = np.bincount(ranks[is_event], minlength=len(ranks))
        others = np.bincount(ranks[~is_event], minlength=len(ranks))
        by_question.append(_count_pairs(Bins(events, others, ranks), is_event))
    return np.stack(by_question, axis=1)


def _survival_pairs(log_risks: Tensor, y: Tensor, indices: Array) -> Floats:
    """Count the pairs of the C-index among some records of this site."""
    times, has_event = y[indices].unbind(1)
    return concordant_pairs(log_risks[indices], times, has_event)[:, None]
