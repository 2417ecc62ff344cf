"""What needs the joint model's predictions at all sites together: ranks, means and calibration."""

from __future__ import annotations

import math
from dataclasses import dataclass, field

import numpy as np
from torch import Tensor

from gossipd.tasks.risks import BINS, Risks
from gossipd.tasks.scoring import Scoring
from gossipd.tasks.survival import log_expected
from learner.job.settings import Job
from learner.metadata.study_evaluation import Calibrated
from learner.statistics.computation import Computation
from learner.statistics.evaluation.bins import POINTS, Bins, from_top, quantiles, ranked
from learner.statistics.evaluation.ratios import Array, Ratio, explained, of_decisions, of_ranks
from learner.statistics.fixed_point import total_of_floats

ROC_POINTS = 100


@dataclass(frozen=True, slots=True)
class Pooled:
    """The metrics that are not those within sites, and the points of the plots."""

    ratios: dict[str, Ratio] = field(default_factory=dict)
    calibration: tuple[Calibrated, ...] = ()
    calibration_error: float | None = None
    roc: tuple[tuple[float, float], ...] = ()


def pooled(
    outputs: Tensor, y: Tensor, scoring: Scoring, job: Job, least: int
) -> Computation[Pooled]:
    """No point of a plot rests on fewer than `least` records."""
    task = scoring.task
    said, truth = task.for_metrics(outputs, y, scoring)
    if task.gives_probabilities:
        return (yield from _of_risks(Risks.of(said, truth), least, has_classes=task.has_classes))
    if task.has_events:
        score, expected = said[:, 0], log_expected(said[:, 0], y).exp().numpy()
        bins = yield from quantiles((score - score.mean()).numpy())
        return Pooled({}, (yield from _calibration(bins, expected, y[:, 1].numpy(), least)))
    if task.main_figure(outputs.shape[1]) != "r2":
        return Pooled()
    sums = yield from total_of_floats([len(y), *truth.double().sum(0).tolist()])
    ratios = {"r2": explained(said, truth, sums[1:] / sums[0])}
    if outputs.shape[1] > 1:  # they have no common unit
        return Pooled(ratios)
    columns = [column for column in job.data.columns.values() if column.get("predict")]
    answers = task.answers(outputs, columns)[:, 0].numpy()
    observed = answers + (truth - said)[:, 0].numpy()
    bins = yield from quantiles(said[:, 0].numpy())
    return Pooled(ratios, (yield from _calibration(bins, answers, observed, least)))


def _of_risks(risks: Risks, least: int, *, has_classes: bool) -> Computation[Pooled]:
    bins = yield from ranked(risks.scores, risks.truth)
    ratios = of_ranks(bins, risks.truth) | of_decisions(risks, has_classes=has_classes)
    counts = risks.said if risks.are_classes else np.ones_like(risks.said)
    said, truth = risks.probabilities[counts], risks.truth[counts]
    tenth = np.linspace(0, 1, BINS + 1)[1:-1].searchsorted(said)
    sums = yield from total_of_floats([len(said), *np.bincount(tenth, said - truth, BINS)])
    error = math.fsum(abs(sums[1:])) / float(sums[0])
    is_one = len(bins) == 1
    by_risk = bins[0] if is_one else (yield from quantiles(said))
    of_record = 1 if risks.are_classes else len(bins)
    points = yield from _calibration(by_risk, said, truth, least * of_record)
    return Pooled(ratios, points, error, _roc(bins[0], least) if is_one else ())


def _calibration(
    bins: Bins, predicted: Array, observed: Array, least: int
) -> Computation[tuple[Calibrated, ...]]:
    parts = bins.joined(POINTS, least)
    own = [
        np.bincount(parts[bins.of_record], v, parts[-1] + 1) for v in (predicted, observed, None)
    ]
    totals = yield from total_of_floats(own)
    return tuple(
        Calibrated(said / count, seen / count, round(count))
        for said, seen, count in totals.T.tolist()
        if math.isfinite(said + seen)
    )


def _roc(bins: Bins, least: int) -> tuple[tuple[float, float], ...]:
    if not bins.events.any() or not bins.others.any():
        return ()
    parts = bins.joined(ROC_POINTS, least)
    false, found = (
        (from_top(np.bincount(parts, counts))[::-1] / counts.sum()).tolist()
        for counts in (bins.others, bins.events)
    )
    return ((0.0, 0.0), *zip(false, found, strict=True))
