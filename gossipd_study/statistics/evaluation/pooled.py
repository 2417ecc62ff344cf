"""Evaluates the joint model as if the records of all sites were pooled in one table.

This gives the metrics that compare records across sites (AUROC, average precision, R²), those of
yes/no decisions, the ROC curve and the calibration plot. Records are ranked by a histogram of their
scores (`bins`). A metric is returned as this site's `Ratio`, which the caller sums over the sites.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field

import numpy as np
from torch import Tensor

from gossipd.tasks.risks import BINS, Risks
from gossipd.tasks.scoring import Scoring
from gossipd.tasks.survival import log_expected
from gossipd_study.answer.study_evaluation import Calibrated
from gossipd_study.statistics.computation import Computation
from gossipd_study.statistics.evaluation.bins import (
    CALIBRATION_POINTS,
    Bins,
    calibration_bins,
    ranking_bins,
)
from gossipd_study.statistics.evaluation.ratios import (
    Array,
    Ratio,
    decision_metrics,
    r_squared,
    ranking_metrics,
)
from gossipd_study.statistics.fixed_point import total_of_floats
from learner.job.settings import Job

ROC_POINTS = 100


@dataclass(frozen=True, slots=True)
class Pooled:
    """The pooled metrics by name, and the points of the plots."""

    ratios: dict[str, Ratio] = field(default_factory=dict)
    calibration: tuple[Calibrated, ...] = ()
    calibration_error: float | None = None
    roc: tuple[tuple[float, float], ...] = ()


def pooled(
    outputs: Tensor, y: Tensor, scoring: Scoring, job: Job, min_records: int
) -> Computation[Pooled]:
    """Evaluate the joint model's `outputs` [records, k] for this site's targets `y`.

    No point of a plot rests on fewer than `min_records` records."""
    task = scoring.task
    # With two classes, this puts the event at index 1. It undoes the scaling of numeric targets.
    predicted, truth = task.for_metrics(outputs, y, scoring)
    if task.gives_probabilities:
        risks = Risks.of(predicted, truth)
        return (
            yield from _evaluate_probabilities(risks, min_records, has_classes=task.has_classes)
        )
    if task.has_events:  # a time to an event
        return (yield from _evaluate_survival(predicted[:, 0], y, min_records))
    if task.main_figure(outputs.shape[1]) != "r2":
        return Pooled()

    # The model predicts numbers.
    totals = yield from total_of_floats([len(y), *truth.double().sum(0).tolist()])
    overall_means = totals[1:] / totals[0]
    ratios = {"r2": r_squared(predicted, truth, overall_means)}
    if outputs.shape[1] > 1:  # several targets have no common unit for a plot
        return Pooled(ratios)
    # The plot shows the numbers as the table has them, which `task.answers` restores. `truth` and
    # `predicted` may still be centred, but their difference is in the table's unit.
    target_columns = [column for column in job.data.columns.values() if column.get("predict")]
    predicted_values = task.answers(outputs, target_columns)[:, 0].numpy()
    observed_values = predicted_values + (truth - predicted)[:, 0].numpy()
    bins = yield from calibration_bins(predicted[:, 0].numpy())
    calibration = yield from _calibration(bins, predicted_values, observed_values, min_records)
    return Pooled(ratios, calibration)


def _evaluate_survival(log_risks: Tensor, y: Tensor, min_records: int) -> Computation[Pooled]:
    """Compare expected and observed events, by rising risk. `y` is [records, time and event]."""
    # A record's expected number of events is its cumulative hazard at its own time.
    expected = log_expected(log_risks, y).exp().numpy()
    observed = y[:, 1].numpy()
    bins = yield from calibration_bins((log_risks - log_risks.mean()).numpy())
    calibration = yield from _calibration(bins, expected, observed, min_records)
    return Pooled(calibration=calibration)


def _evaluate_probabilities(
    risks: Risks, min_records: int, *, has_classes: bool
) -> Computation[Pooled]:
    """Evaluate a classifier.

    The arrays of `risks` are [questions, records]. `has_classes` is false for a multi-label task,
    and `risks.are_classes` is true only with more than two classes."""
    histograms = yield from ranking_bins(risks.scores, risks.truth)
    ratios = ranking_metrics(histograms, risks.truth)
    ratios |= decision_metrics(risks, has_classes=has_classes)

    if risks.are_classes:  # among many classes, only the predicted one is checked for calibration
        is_checked = risks.decided  # true where the model decides for yes
        min_predictions = min_records
    else:
        is_checked = np.ones_like(risks.decided)
        min_predictions = min_records * len(histograms)  # a record has one for each question
    probabilities = risks.probabilities[is_checked]
    truth = risks.truth[is_checked]
    error = yield from _calibration_error(probabilities, truth)

    if len(histograms) == 1:
        bins = histograms[0]
        roc = _roc_curve(bins, min_records)
    else:
        bins = yield from calibration_bins(probabilities)
        roc = ()
    calibration = yield from _calibration(bins, probabilities, truth, min_predictions)
    return Pooled(ratios, calibration, error, roc)


def _calibration_error(probabilities: Array, truth: Array) -> Computation[float]:
    """Compute the expected calibration error over all sites, in bins of equal width."""
    inner_edges = np.linspace(0, 1, BINS + 1)[1:-1]
    own_gaps = np.bincount(
        inner_edges.searchsorted(probabilities), weights=probabilities - truth, minlength=BINS
    )
    count, *gaps = yield from total_of_floats([len(probabilities), *own_gaps])
    return math.fsum(abs(gap) for gap in gaps) / float(count)


def _calibration(
    bins: Bins, predicted: Array, observed: Array, min_predictions: int
) -> Computation[tuple[Calibrated, ...]]:
    """Compute a calibration plot's points: the means of similar predictions and their outcomes."""
    point_of_bin = bins.merge_into_points(CALIBRATION_POINTS, min_predictions)
    point_of_record = point_of_bin[bins.of_record]
    point_count = point_of_bin[-1] + 1
    own_sums = [
        np.bincount(point_of_record, weights=predicted, minlength=point_count),
        np.bincount(point_of_record, weights=observed, minlength=point_count),
        np.bincount(point_of_record, minlength=point_count),
    ]
    totals = yield from total_of_floats(own_sums)
    points = []
    for predicted_sum, observed_sum, count in totals.T.tolist():
        if math.isfinite(predicted_sum + observed_sum):
            points.append(Calibrated(predicted_sum / count, observed_sum / count, round(count)))
    return tuple(points)


def _roc_curve(bins: Bins, min_records: int) -> tuple[tuple[float, float], ...]:
    """Return the points (false positive rate, true positive rate), from the highest threshold."""
    if not bins.events.any() or not bins.others.any():
        return ()
    point_of_bin = bins.merge_into_points(ROC_POINTS, min_records)

    def shares_above(counts: Array) -> list[float]:
        highest_first = np.bincount(point_of_bin, weights=counts)[::-1]
        shares: list[float] = (highest_first.cumsum() / counts.sum()).tolist()
        return shares

    return ((0.0, 0.0), *zip(shares_above(bins.others), shares_above(bins.events), strict=True))
