"""Computes each metric of an evaluation over all sites, with its 95 % confidence interval.

A metric is a ratio of two sums over records (`ratios`). The sites first add up these sums, which
gives its value. Each site then computes every record's influence on the value. The influences
within a group of records are added, because only groups are independent. The sites finally add up
their squares, cubes and fourth powers, from which `gossipd.tasks.intervals` builds an interval that
allows for skew and heavy tails.

The difference between two models is handled alike, with the differences of the influences.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from gossipd.tasks.intervals import (
    ANY,
    MIN_GROUPS,
    MIN_MISTAKES,
    MIN_OF_CLASS,
    SHARE,
    Bounds,
    Moments,
    interval,
)
from gossipd.tasks.metrics import bounds_of
from gossipd.tasks.withholding import MEANS_OVER_ALL, why_withheld
from gossipd_study.answer.study_evaluation import ALONE, CONSTANT, HELD_OUT, JOINT, Figure
from gossipd_study.statistics.computation import Computation
from gossipd_study.statistics.evaluation.answers import Answers
from gossipd_study.statistics.evaluation.ratios import Ratio
from gossipd_study.statistics.figures import rounded
from gossipd_study.statistics.fixed_point import Floats, total_of_floats, totals_of_floats

# Used as `Key.model` for the joint model's metrics that compare records across sites, and not only
# within each site. No differences are computed for them.
POOLED = "pooled"
DIGITS = 7  # the last bits of exp and pow differ between machines


class Key(NamedTuple):
    """Names one figure."""

    model: str
    metric: str
    is_difference: bool = False  # the joint model's value minus that of `model`


@dataclass(frozen=True, slots=True)
class Cohort:
    """What all sites know about the evaluated records together."""

    records: int
    groups: int
    # The number of groups in each class. A time to an event has one entry, the groups with the
    # event. Other tasks without classes have none.
    class_sizes: tuple[int, ...]
    min_groups: int  # needed to publish a figure: the highest threshold of all owners
    failed_models: tuple[str, ...]  # they have no usable outputs at some site
    loss_bounds: Bounds

    def withholds(self, metric: str) -> bool:
        """Whether a metric would rest on too few groups to be published."""
        return bool(why_withheld(metric, self.min_groups, self.groups, self.class_sizes))

    def records_in(self, groups: int) -> int:
        """Return the number of records in so many groups of average size."""
        return math.ceil(groups * self.records / self.groups)


@dataclass(frozen=True, slots=True)
class _Estimate:
    """A figure's value over all sites, and this site's terms for its interval."""

    value: float
    scale: float  # the typical size of an influence
    own_powers: list[float]  # the sums of (influence / scale) to the powers 2, 3 and 4


def estimate_figures(
    ratios: Mapping[Key, Ratio], answers: Answers, cohort: Cohort
) -> Computation[dict[Key, Figure]]:
    """Compute the figures of all defined ratios, and the joint model's differences from the rest.

    `answers` holds the models' predictions for this site's records, and the targets. The joint
    model must come first in `ratios`, because the later models are subtracted from it."""
    sums = yield from totals_of_floats(*(ratio.sums() for ratio in ratios.values()))
    estimates = _estimates(ratios, dict(zip(ratios, sums, strict=True)), answers, cohort)
    all_powers = yield from total_of_floats(
        [estimate.own_powers for estimate in estimates.values()]
    )

    figures = {}
    for (key, estimate), powers in zip(estimates.items(), all_powers, strict=True):
        scale = estimate.scale * math.sqrt(_variance_inflation(key, answers))
        figure = _with_interval(key, estimate.value, _moments(powers, scale, cohort.groups), cohort)

        # A metric such as the loss is driven by the mistakes, so its interval needs some of them.
        accuracy = estimates.get(key._replace(metric="accuracy"))
        is_proportion = bounds_of(key.metric) == SHARE
        if _has_few_mistakes(accuracy, answers, cohort) and not is_proportion:
            figure = Figure(figure.value)  # drop the interval
        figures[key] = figure
    return figures


def _has_few_mistakes(accuracy: _Estimate | None, answers: Answers, cohort: Cohort) -> bool:
    """Return whether `accuracy` implies fewer than MIN_MISTAKES wrong labels over all sites.

    Without an accuracy, as in a regression, every prediction counts as wrong. Known limit: a
    difference of two accuracies is read as an accuracy too, and so almost always gives False."""
    error_rate = 1.0 if accuracy is None else 1 - accuracy.value
    labels_per_record = answers.y[0].numel()
    mistakes = error_rate * cohort.records * labels_per_record
    return mistakes < MIN_MISTAKES - 0.5  # 0.5 allows for rounding errors


def _estimates(
    ratios: Mapping[Key, Ratio], totals: Mapping[Key, Floats], answers: Answers, cohort: Cohort
) -> dict[Key, _Estimate]:
    """Compute the values and this site's influences, from the totals of `Ratio.sums`."""
    overflowed = {key.metric for key, total in totals.items() if np.isnan(total).any()}
    joint_influences = {}  # by metric
    estimates = {}
    for key, ratio in ratios.items():
        numerators, denominators = totals[key]  # one entry for each class or label
        is_defined = denominators > 0
        if key.metric in overflowed or not is_defined.any():
            continue
        value = math.fsum(numerators[is_defined] / denominators[is_defined]) / int(is_defined.sum())
        by_record = ratio.influences(totals[key])
        influences = np.bincount(answers.groups.numpy(), weights=by_record).astype(float)

        # The sites add in fixed point, which has a limited range. So divide the influences by their
        # typical size, value / groups. R² is an exception: it can be near 0 with large influences.
        magnitude = max(1.0, abs(value)) if key.metric == "r2" else abs(value)
        scale = (magnitude or 1.0) / cohort.groups
        estimates[key] = _Estimate(value, scale, _power_sums(influences / scale))
        if key.model == JOINT:
            joint_influences[key.metric] = influences
        elif key.model != POOLED:
            difference = estimates[Key(JOINT, key.metric)].value - value
            powers = _power_sums((joint_influences[key.metric] - influences) / scale)
            estimates[key._replace(is_difference=True)] = _Estimate(difference, scale, powers)
    return estimates


def _power_sums(values: Floats) -> list[float]:
    squares = values * values
    return [squares.sum(), (squares * values).sum(), (squares * squares).sum()]


def _variance_inflation(key: Key, answers: Answers) -> float:
    """Return the factor, from 1 to 2, by which cross-validation raises a figure's variance.

    Folds are not independent: one record helps to predict another, and the other helps to predict
    it. So the share of the variance that comes from the choice of training records, the
    `instability`, counts twice. Where that share is not measured, it is taken to be 1."""
    if answers.method == HELD_OUT:
        return 1.0
    if key.model == CONSTANT and not key.is_difference:
        return 1.0
    compares_trained_models = key.is_difference and key.model != CONSTANT
    # An overfitted model's loss comes from confident mistakes, which training records do not show.
    is_loss = key.metric in ("loss", "log_loss")
    if key.model == ALONE or compares_trained_models or is_loss:
        return 2.0
    return 1 + answers.instability


def _moments(powers: Floats, scale: float, groups: int) -> Moments:
    """Convert the totals of `_power_sums` into a standard error and standardised moments."""
    second, third, fourth = powers.tolist()
    if not second:
        return Moments(groups, 0.0, 0.0, 0.0, 0.0)
    return Moments(
        count=groups,
        error=scale * math.sqrt(second * groups / max(1, groups - 1)),
        third=third / second**1.5,
        fourth=fourth / second**2,
        largest=scale * fourth**0.25,  # an upper bound: no site reveals its largest influence
    )


def _with_interval(key: Key, value: float, moments: Moments, cohort: Cohort) -> Figure:
    """Round a value, and add its interval if there are enough groups for one."""
    metric = key.metric
    shown = rounded(value, DIGITS)
    is_constant_model = key.model == CONSTANT and not key.is_difference
    if is_constant_model and metric != "accuracy" and moments.error < 1e-12:
        return Figure(shown, shown, shown)  # exact, such as an AUROC of 0.5

    is_binary = len(cohort.class_sizes) in (1, 2)  # a time to an event, or two classes
    rarest_class_size = min(cohort.class_sizes) if is_binary else cohort.groups
    has_rare_class = rarest_class_size < MIN_OF_CLASS and metric != "accuracy"
    if cohort.groups < MIN_GROUPS or has_rare_class or math.isnan(moments.fourth):
        return Figure(shown)

    # A metric that treats the classes apart is only as certain as its rarest class.
    effective_groups = cohort.groups if metric in MEANS_OVER_ALL else rarest_class_size
    effective_records = cohort.records_in(effective_groups)
    if metric in ("sensitivity", "specificity"):
        # These use one class, which may be the common one. `records` only caps the sample size that
        # `interval` infers from the variance, so the rarest class must not set that cap.
        effective_records = cohort.records
    bounds = cohort.loss_bounds if metric == "loss" else (bounds_of(metric) or ANY)
    low, high = interval(
        value,
        moments,
        ANY if key.is_difference else bounds,
        groups=effective_groups,
        records=effective_records,
    )
    if key.is_difference and bounds == SHARE:
        if moments.error < 1e-9:  # the two models agree on all records: the "rule of three"
            low = value - 3 / effective_groups
            high = value + 3 / effective_groups
        low = max(-1.0, low)
        high = min(1.0, high)
    return Figure(shown, rounded(low, DIGITS), rounded(high, DIGITS))
