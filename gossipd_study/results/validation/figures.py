"""The arithmetic of a validation: metrics, ROC curves and calibration, with intervals.

Intervals are those of `gossipd.tasks.intervals`, so the rows of one patient count together. For a
time to an event, y is [n, 2]: the time, and whether the event happened. Censoring is taken to be
independent of the risk.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial

import torch
from torch import Tensor

from gossipd.api.model_use import CalibrationGroup, ValidatedAnswer, ValidatedFigure
from gossipd.tasks.intervals import ANY, SHARE, Blocks, Bounds, Spread, estimate
from gossipd.tasks.metrics import bounds_of
from gossipd.tasks.scoring import Predictions, Scoring

MAX_GROUPS = 10  # deciles, as calibration is usually reported
MIN_IN_GROUP = 30  # an observed share of fewer is uncertain by more than 18 points
MAX_ROC_POINTS = 500  # more than the plot has pixels


def metrics(scoring: Scoring, seen: Predictions) -> dict[str, ValidatedFigure]:
    """Compute the task's metrics, without those that few records bias."""
    blocks = Blocks(seen.y, seen.groups, scoring.task.strata(seen.y))
    spreads = blocks.spreads(
        lambda outputs, y: scoring.figures(Predictions(outputs, y)), seen.outputs
    )
    return {
        name: _figure(spread, bounds)
        for name, spread in spreads.items()
        if name != "loss" and (bounds := bounds_of(name))
    }


def of_number(name: str, seen: Predictions) -> ValidatedAnswer:
    """Compare predicted numbers [n] with the observed ones [n]."""
    return _calibrated(name, seen, _mean, ANY)


def of_probability(name: str, seen: Predictions) -> ValidatedAnswer:
    """Compare probabilities [n] with outcomes [n] that are 0 or 1."""
    answer = _calibrated(name, seen, _mean, SHARE)
    answer["roc"] = roc(seen.outputs, seen.y, 1 - seen.y)
    return answer


def of_risk_by(name: str, seen: Predictions, until: float) -> ValidatedAnswer:
    """Compare risks [n] by a time with what had happened by then.

    The ROC curve sets events until then against records that were known to be free of it then. An
    event is weighted by the inverse of the chance that follow-up lasted long enough to see it."""
    time, event = seen.y.unbind(1)
    place, at_risk, events, censored = _life_table(seen.y)
    # At equal times, events come before the end of follow-up.
    followed_after = (1 - censored / (at_risk - events).clamp(min=1)).cumprod(0)
    followed_until = torch.cat([followed_after.new_ones(1), followed_after])[place]
    is_case = (time <= until) & (event > 0)
    is_control = (time >= until) & ~is_case
    answer = _calibrated(name, seen, partial(risk_by, until=until), SHARE)
    answer["roc"] = roc(seen.outputs, is_case / followed_until, is_control)
    return answer


def risk_by(y: Tensor, until: float) -> float:
    """Return one minus the Kaplan-Meier estimate; NaN if follow-up ends before that is known."""
    _, at_risk, events, _ = _life_table(y)
    times = torch.unique(y[:, 0])
    survival = float((1 - events / at_risk)[times <= until].prod())
    return math.nan if survival and times[-1] < until else 1 - survival


def _life_table(y: Tensor) -> tuple[Tensor, Tensor, Tensor, Tensor]:
    """Return each record's place among the distinct times, and three counts for each time.

    These are the records at risk, the events, and the censored records."""
    _, place, leaving = torch.unique(y[:, 0], return_inverse=True, return_counts=True)
    events = place.bincount(y[:, 1].double())
    return place, len(y) - leaving.cumsum(0) + leaving, events, leaving - events


def roc(scores: Tensor, cases: Tensor, controls: Tensor) -> list[list[float]]:
    """Return the ROC curve for the records' weights [n] as cases and as controls."""
    if not (cases.any() and controls.any()):
        return []
    _, rank = torch.unique(-scores, return_inverse=True)
    above = torch.stack([rank.bincount(side.double()).cumsum(0) for side in (controls, cases)], 1)
    points = above / above[-1]
    if len(points) > MAX_ROC_POINTS:
        # Evenly along the curve, and with both ends of each long stretch.
        stretch = (points.sum(1) * MAX_ROC_POINTS / 4).long()
        is_end = (stretch != stretch.roll(1)) | (stretch != stretch.roll(-1))
        points = points[is_end]
    return [[0.0, 0.0], *points.tolist()]


def _calibrated(
    name: str, seen: Predictions, observe: Callable[[Tensor], float], bounds: Bounds
) -> ValidatedAnswer:
    """Compare in groups of about equal size. Equal predictions stay in one group."""

    def compare(part: Predictions) -> CalibrationGroup:
        blocks = Blocks(part.y, part.groups, torch.zeros(len(part), dtype=torch.long))
        # In place of outputs: with equal ones, `Blocks` may take the figure for exact.
        places = torch.arange(len(part))
        spread = blocks.spreads(lambda _, y: {"observed": observe(y)}, places)["observed"]
        observed = _figure(spread, bounds) if math.isfinite(spread.value) else None
        return {"records": len(part), "predicted": _mean(part.outputs), "observed": observed}

    count = max(1, min(MAX_GROUPS, len(seen) // MIN_IN_GROUP))
    predicted = seen.outputs.contiguous()
    group = torch.searchsorted(predicted.sort().values, predicted) * count // len(seen)
    return {
        "name": name,
        "is_risk": bounds == SHARE,
        "roc": [],
        "overall": compare(seen),
        "calibration": [compare(seen.only(group == number)) for number in torch.unique(group)],
    }


def _mean(values: Tensor) -> float:
    return float(values.double().mean())


def _figure(spread: Spread, bounds: Bounds) -> ValidatedFigure:
    figure = estimate(spread, bounds)
    if not figure.holds:
        return {"value": figure.value, "low": None, "high": None}
    return {"value": figure.value, "low": figure.low, "high": figure.high}
