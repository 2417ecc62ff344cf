"""From the outputs of several models on the same records to the result of a comparison.

docs/no-code/metrics.md describes the result. Its keys `figure`, `all`, `gains`, `classes` and
`last` are those of earlier releases, which had one figure with a symmetric interval.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Any

import torch
from torch import Tensor

from gossipd.tasks.intervals import (
    ANY,
    POSITIVE,
    Blocks,
    Bounds,
    Estimate,
    Spread,
    difference,
    estimate,
)
from gossipd.tasks.metrics import bounds_of, is_larger_better, metrics_of
from gossipd.tasks.scoring import Predictions, Scoring
from learner.metadata.model_figures import BEST, LAST, OTHER

CONSTANT = "constant"
ALONE = "alone"
AT_HOME = "at home"
EARLIER_NAMES = {ALONE: "alone", LAST: "together", AT_HOME: "at home"}
ROC_POINTS = 101


class Measured:
    """The figures of several models on the same records."""

    def __init__(
        self, scoring: Scoring, seen: Mapping[str, Predictions], only: Collection[str] | None
    ) -> None:
        """`seen` has the constant answer. `only`: the figures that are wanted, None for all."""
        self.seen = seen
        self._scoring = scoring
        task = scoring.task
        records = seen[CONSTANT]
        self.main = scoring.main_figure(records)
        names = ["accuracy", "loss", *metrics_of(task, records.width)]
        if only is not None:
            names = [name for name in names if name in (*only, self.main, task.main_metric)]

        def measure(outputs: Tensor, y: Tensor) -> dict[str, float]:
            some = Predictions(outputs, y)
            figures = {name: scoring.figure(name, some) for name in names}
            return {name: value for name, value in figures.items() if math.isfinite(value)}

        blocks = Blocks(records.y, records.groups, task.strata(records.y))
        self._spreads: dict[str, dict[str, Spread]] = {
            model: blocks.spreads(measure, predictions.outputs)
            for model, predictions in seen.items()
        }
        # Some losses, such as those of densities, can be negative.
        lowest = min(
            float(task.losses(predictions.outputs, predictions.y).min())
            for predictions in seen.values()
        )
        self._loss_bounds = POSITIVE if lowest >= 0 else ANY

    def figures(self, model: str) -> dict[str, Estimate]:
        """A model's figures by name."""
        return {
            name: _unless_biased(name, estimate(spread, self._bounds(name)))
            for name, spread in self._spreads[model].items()
        }

    def over(self, model: str, other: str) -> dict[str, Estimate]:
        """A model's figures minus those of another."""
        other_spreads = self._spreads.get(other, {})
        return {
            name: _unless_biased(name, difference(spread, other_spreads[name], self._bounds(name)))
            for name, spread in self._spreads[model].items()
            if name in other_spreads
        }

    def _bounds(self, name: str) -> Bounds:
        return self._loss_bounds if name == "loss" else bounds_of(name) or ANY

    def of_model(self, model: str, classes: Sequence[str]) -> dict[str, Any]:
        """All that the result says of one model."""
        seen = self.seen[model]
        risks = self._scoring.risks(seen)
        description: dict[str, Any] = {
            "counts": counts(self._scoring, seen.y, seen.groups, classes),
            "figures": _as_json(self.figures(model)),
            "roc": None,
            "calibration": None,
            "picked": None,
            "round": None,
        }
        if risks is not None:
            keys = "predicted", "observed", "records"
            bins = [
                dict(zip(keys, calibration_bin, strict=True))
                for calibration_bin in risks.calibration_bins()
            ]
            description |= {"roc": _thinned(risks.roc_curve()) or None, "calibration": bins}
        if model != CONSTANT:
            description["over_constant"] = _as_json(self.over(model, CONSTANT))
        if model not in (CONSTANT, ALONE):
            description["over_alone"] = _as_json(self.over(model, ALONE))
        return description


def result(
    scoring: Scoring,
    seen: Mapping[str, Predictions],
    *,
    classes: Sequence[str],
    choosing: Tensor,
    is_last_chosen: bool,
    has_partners: bool,
    is_alone_finished: bool = True,
    only: Collection[str] | None = None,
) -> dict[str, Any]:
    """Compare models by their outputs on all held-out records.

    The records in `choosing` (bool [n]) have chosen the best model. With `is_last_chosen`, they
    have also decided when training ended."""
    records = seen[CONSTANT]
    names = [*classes] or [str(number) for number in range(records.width)]
    others = {model: predictions.only(~choosing) for model, predictions in seen.items()}
    reported = others if is_last_chosen else seen
    measured = Measured(
        scoring, {m: predictions for m, predictions in reported.items() if m != BEST}, only
    )
    models = {model: measured.of_model(model, names) for model in measured.seen}
    if BEST in seen:
        beside = {model: others[model] for model in (CONSTANT, ALONE, BEST) if model in others}
        of_best = Measured(scoring, beside, only)
        models[BEST] = of_best.of_model(BEST, names)
        models[BEST]["constant"] = _as_json(of_best.figures(CONSTANT))
    has_event = scoring.task.has_classes and records.width == 2
    return {
        **_as_in_earlier_releases(scoring, measured, names),
        "task": scoring.task.name,
        "main": measured.main,
        "event": names[scoring.event] if has_event else None,
        "unit": scoring.unit,
        "counts": counts(scoring, records.y, records.groups, names),
        "chosen_on": OTHER if is_last_chosen else "",
        "partners": has_partners,
        "models": models,
        "verdict": _verdict(measured, has_partners, is_alone_finished),
    }


def counts(
    scoring: Scoring, y: Tensor, groups: Tensor | None, classes: Sequence[str]
) -> dict[str, Any]:
    """Count the records, groups of records and events, and the first two also for each class.

    A label makes two classes: the records with it, and those without it."""
    group = torch.arange(len(y)) if groups is None else torch.unique(groups, return_inverse=True)[1]
    count = int(group.max()) + 1
    totals: dict[str, Any] = {"records": len(y), "groups": count, "events": None, "classes": []}
    if scoring.task.has_events:
        of_events = group[scoring.task.strata(y) > 0]
        row = {"class": "event", "records": len(of_events), "groups": len(torch.unique(of_events))}
        return totals | {"events": len(of_events), "classes": [row]}
    if not scoring.task.has_classes:
        labels = zip(classes, y.T > 0.5, strict=True) if scoring.task.gives_probabilities else ()
        totals["classes"] = [
            {"class": text, "records": int(some.sum()), "groups": len(torch.unique(group[some]))}
            for name, has in labels
            for text, some in ((name, has), (f"not {name}", ~has))
        ]
        return totals
    records = y.bincount(minlength=len(classes)).tolist()
    of_groups = (torch.unique(y * count + group) // count).bincount(minlength=len(classes)).tolist()
    rows = zip(classes, records, of_groups, strict=True)
    totals["classes"] = [{"class": name, "records": r, "groups": g} for name, r, g in rows]
    return totals | {"events": records[scoring.event] if len(classes) == 2 else None}


def _verdict(measured: Measured, has_partners: bool, is_alone_finished: bool) -> str:
    """What the main figure says about the last joint model against the one trained alone."""
    if LAST not in measured.seen or not has_partners:
        return "no_partner"
    if ALONE not in measured.seen:
        return "unfinished"
    if measured.main not in measured.figures(CONSTANT):  # no record has the event
        return "too_few"
    gain = measured.over(LAST, ALONE).get(measured.main)
    skill = measured.over(LAST, CONSTANT).get(measured.main)
    if gain is None or skill is None:  # its outputs are not finite
        return "no_better_than_constant"
    if not gain.holds:
        return "too_few"
    if _side(gain, measured.main) < 0:
        return "not_paid"
    if _side(skill, measured.main) <= 0:
        return "no_better_than_constant"
    if not _side(gain, measured.main):
        return "unclear"
    return "paid" if is_alone_finished else "unfinished"


def _side(gain: Estimate, name: str) -> int:
    """1 if the whole interval is on the better side of 0, −1 if on the worse side, else 0."""
    return ((gain.low > 0) - (gain.high < 0)) * (1 if is_larger_better(name) else -1)


def _as_in_earlier_releases(
    scoring: Scoring, measured: Measured, classes: Sequence[str]
) -> dict[str, Any]:
    task = scoring.task
    y = measured.seen[CONSTANT].y
    name = task.main_metric
    known = {old: new for new, old in EARLIER_NAMES.items() if new in measured.seen}
    figures = {old: measured.figures(model).get(name) for old, model in known.items()}
    gains = {old: measured.over(new, ALONE).get(name) for old, new in known.items() if new != ALONE}
    rows: list[dict[str, Any]] = []
    for number in torch.unique(y).tolist() if task.has_classes else ():
        of_class = y == number
        means = {
            old: scoring.figure(name, measured.seen[model].only(of_class))
            for old, model in known.items()
        }
        rows.append({"class": classes[number], "records": int(of_class.sum()), **means})
    return {
        "figure": name,
        "records": len(y),
        "all": {
            old: _symmetric(estimate) for old, estimate in figures.items() if estimate is not None
        },
        "last": None,
        "gains": {
            old: _symmetric(estimate) for old, estimate in gains.items() if estimate is not None
        },
        "classes": rows,
    }


def _symmetric(estimate: Estimate) -> dict[str, float]:
    """mean ± error contains the interval."""
    return {
        "mean": estimate.value,
        "error": max(estimate.value - estimate.low, estimate.high - estimate.value),
    }


def _unless_biased(name: str, estimate: Estimate) -> Estimate:
    return estimate if bounds_of(name) else replace(estimate, holds=False)


def _as_json(figures: Mapping[str, Estimate]) -> dict[str, dict[str, float | None]]:
    return {name: estimate.to_json() for name, estimate in figures.items()}


def _thinned(points: Sequence[tuple[float, float]]) -> list[list[float]]:
    """At most ROC_POINTS of a ROC curve, evenly along its length."""
    if len(points) <= ROC_POINTS:
        return [list(point) for point in points]
    curve = torch.tensor(points, dtype=torch.float64)
    wanted = torch.linspace(0, 2, ROC_POINTS, dtype=torch.float64)
    places = torch.unique(torch.searchsorted(curve.sum(1), wanted).clamp_max(len(points) - 1))
    thinned: list[list[float]] = curve[places].tolist()
    return thinned
