"""The figures of a study with their intervals, from each site's predictions.

Rules kept here:
- the result follows from totals alone, so it is the same at every site;
- the shifts of a group's records are added before they are squared;
- folds are not independent: one record helps to predict another, and the other helps to predict it.
  That counts the variance from the choice of training records twice. So a cross-validated variance
  grows by the `instability`, at most to twice its size. It takes that bound where the instability
  is not measured: for the models alone, for differences between trained models, and for the loss.
  An overfitted model's loss comes from confident mistakes, which its training records do not show;
- a metric within sites is left out before it is added, if too few sites have it;
- what rests on too few records for any of the owners is withheld.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, replace

import numpy as np
import torch

from gossipd.tasks.intervals import (
    ANY,
    LEAST_GROUPS,
    LEAST_MISTAKES,
    LEAST_OF_CLASS,
    POSITIVE,
    SHARE,
    Bounds,
    Moments,
    interval,
)
from gossipd.tasks.metrics import bounds_of, title_of
from gossipd.tasks.scoring import Scoring
from gossipd.tasks.withholding import MEANS_OVER_ALL, SETTING, why_withheld
from learner.job.settings import Job
from learner.metadata.study_evaluation import (
    ALONE,
    CONSTANT,
    HELD_OUT,
    JOINT,
    TITLES,
    Figure,
    StudyEvaluation,
)
from learner.statistics.computation import Computation, Group
from learner.statistics.evaluation.answers import Answers
from learner.statistics.evaluation.pooled import Pooled, pooled
from learner.statistics.evaluation.ratios import Ratio, within_site
from learner.statistics.fixed_point import Floats, total_of_floats, totals_of_floats

POOLED, MINUS = "pooled", "joint minus "
Key = tuple[str, str]  # a model, POOLED, or MINUS and a model; and a metric
LARGEST_OUTPUT = 1e8  # the squares of larger ones may not fit a total
ROUNDING = 1e-5  # rounding can put a loss of zero this far below zero
DIGITS = 7  # the last bits of exp and pow differ between machines


@dataclass(frozen=True, slots=True)
class _Counts:
    """Of all sites. `of_classes`: see `why_withheld`. `least` is the highest limit of an owner.
    The models that have `failed` have no usable outputs at some site."""

    records: int
    groups: int
    of_classes: tuple[int, ...]
    least: int
    failed: tuple[str, ...]
    loss_bounds: Bounds

    def withholds(self, name: str) -> bool:
        return bool(why_withheld(name, self.least, self.groups, self.of_classes))

    def rows(self, groups: int) -> int:
        """The records of so many average groups."""
        return math.ceil(groups * self.records / self.groups)


def figures_of(
    answers: Answers, scoring: Scoring, job: Job, group: Group
) -> Computation[StudyEvaluation]:
    """The evaluation, for each site's `answers` of at least one record."""
    counts = yield from _counted(answers, scoring, group)
    found = StudyEvaluation(
        answers.method, counts.records, counts.groups, event=scoring.event_name, unit=scoring.unit
    )
    notes = [*answers.notes]
    notes += [
        f"There are no figures for {TITLES[one]}: training has diverged; lower optimizer.lr."
        for one in counts.failed
    ]
    which = " with an event" * scoring.task.has_events
    few = f"fewer than {counts.least} records or groups{which} ({SETTING})"
    if counts.withholds("loss"):
        notes.append(f"All figures are withheld: they would rest on {few}.")
    if counts.withholds("loss") or JOINT in counts.failed:
        return replace(found, notes=tuple(notes))
    outputs, y, folds = answers.outputs[JOINT], answers.y, answers.folds.numpy()
    main = scoring.task.main_figure(outputs.shape[1])
    ratios = {
        (model, name): ratio
        for model, said in answers.outputs.items()
        if model not in counts.failed
        for name, ratio in within_site(said, y, folds, scoring).items()
        if not counts.withholds(name)
    }
    least_sites = min(len(group.sites), 3 if job.privacy.secure_aggregation else 2)
    ratios = yield from _of_several_sites(ratios, least_sites)
    if (JOINT, main) not in ratios and not counts.withholds(main):
        notes.append(
            f"There is no {title_of(main)} within sites: fewer than {least_sites} sites have"
            " different outcomes to compare."
        )
        if scoring.task.has_events:  # its loss compares records too
            return replace(found, notes=tuple(notes))
    together = Pooled()
    if counts.withholds("auroc"):
        notes.append(f"Figures that treat the classes apart are withheld: a class has {few}.")
    else:
        together = yield from pooled(outputs, y, scoring, job, counts.rows(counts.least))
    ratios |= {(POOLED, name): ratio for name, ratio in together.ratios.items()}
    known = yield from _estimated(ratios, answers, counts)
    figures = known.get(JOINT, {}) | known.get(POOLED, {})
    if together.calibration_error is not None:
        figures["calibration_error"] = Figure(_rounded(together.calibration_error))
    return replace(
        found,
        main=main if main in figures else "loss",
        figures=figures,
        within_sites={model: known[model] for model in TITLES if model in known},
        joint_minus={model: known[MINUS + model] for model in TITLES if MINUS + model in known},
        roc=together.roc,
        calibration=together.calibration,
        notes=tuple(notes),
    )


def _counted(answers: Answers, scoring: Scoring, group: Group) -> Computation[_Counts]:
    task, groups = scoring.task, int(answers.groups.max()) + 1
    classes = torch.unique(task.strata(answers.y) * groups + answers.groups) // groups
    each = classes.bincount(minlength=max(2, answers.outputs[JOINT].shape[1])).tolist()
    usable = {n: one for n, one in answers.outputs.items() if (one.abs() < LARGEST_OUTPUT).all()}
    # Densities can have negative losses, and so can Cox's terms with tied times.
    has_negative = any(task.losses(one, answers.y).min() < -ROUNDING for one in usable.values())
    totals = yield from totals_of_floats(
        [len(answers.y), groups, has_negative],
        each if task.has_classes else each[1:] if task.has_events else [],
        group.least_records * (np.arange(len(group.sites)) == group.own),
        [name not in usable for name in answers.outputs],
    )
    sums, of_classes, limits, failures = (one.astype(int).tolist() for one in totals)
    records, groups, negative = sums
    failed = tuple(name for name, count in zip(answers.outputs, failures, strict=True) if count)
    loss_bounds = ANY if negative else POSITIVE
    return _Counts(records, groups, tuple(of_classes), max(limits), failed, loss_bounds)


def _of_several_sites(ratios: Mapping[Key, Ratio], least: int) -> Computation[dict[Key, Ratio]]:
    """Without the questions to which fewer than `least` sites add something."""
    sites = yield from totals_of_floats(*(one.bottom.any(1) for one in ratios.values()))
    return {
        key: one if stays.all() else replace(one, top=one.top[stays], bottom=one.bottom[stays])
        for (key, one), count in zip(ratios.items(), sites, strict=True)
        if (stays := count >= least).any()
    }


def _estimated(
    ratios: Mapping[Key, Ratio], answers: Answers, counts: _Counts
) -> Computation[dict[str, dict[str, Figure]]]:
    """The ratios that are defined, and the joint model's differences from the other models."""
    sums = yield from totals_of_floats(*(one.sums() for one in ratios.values()))
    totals, groups = dict(zip(ratios, sums, strict=True)), answers.groups.numpy()
    beyond = {name for (_, name), total in totals.items() if np.isnan(total).any()}
    values: dict[Key, float] = {}
    powers, scales, of_joint = [], [], {}
    for (model, name), ratio in ratios.items():
        top, bottom = total = totals[model, name]
        if name in beyond or not (has := bottom > 0).any():
            continue
        value = math.fsum(top[has] / bottom[has]) / int(has.sum())
        shifts = np.bincount(groups, ratio.shifts(total)).astype(float)
        wanted = {model: (value, shifts)}
        if model == JOINT:
            of_joint[name] = shifts
        elif model != POOLED:
            wanted[MINUS + model] = values[JOINT, name] - value, of_joint[name] - shifts
        # In this unit a shift is about 1, so that its fourth power fits the fixed point.
        scale = (max(1.0, abs(value)) if name == "r2" else abs(value) or 1.0) / counts.groups
        for which, (number, each) in wanted.items():
            values[which, name], each = number, each / scale
            squares = each * each
            powers.append([squares.sum(), (squares * each).sum(), (squares * squares).sum()])
            scales.append(scale)
    found: dict[str, dict[str, Figure]] = {}
    added = yield from total_of_floats(powers)
    for ((which, name), value), own, scale in zip(values.items(), added, scales, strict=True):
        moments = _moments(own, scale * math.sqrt(_dependence(which, name, answers)), counts.groups)
        figure = _figure((which, name), value, moments, counts)
        mistakes = (1 - values.get((which, "accuracy"), 0.0)) * counts.records
        if mistakes * answers.y[0].numel() < LEAST_MISTAKES - 0.5 and bounds_of(name) != SHARE:
            figure = Figure(figure.value)
        found.setdefault(which, {})[name] = figure
    return found


def _dependence(which: str, name: str, answers: Answers) -> float:
    """The factor of a figure's variance for the dependence between folds."""
    if answers.method == HELD_OUT or which == CONSTANT:
        return 1.0
    is_unmeasured = which == ALONE or (which.startswith(MINUS) and which != MINUS + CONSTANT)
    return 2.0 if is_unmeasured or name in ("loss", "log_loss") else 1 + answers.instability


def _moments(powers: Floats, scale: float, groups: int) -> Moments:
    second, third, fourth = powers.tolist()
    if not second:
        return Moments(groups, 0.0, 0.0, 0.0, 0.0)
    error = scale * math.sqrt(second * groups / max(1, groups - 1))
    # No site tells its largest shift. The fourth powers bound it.
    return Moments(groups, error, third / second**1.5, fourth / second**2, scale * fourth**0.25)


def _figure(key: Key, value: float, moments: Moments, counts: _Counts) -> Figure:
    (which, name), classes = key, counts.of_classes
    rarest = min(classes) if len(classes) in (1, 2) else counts.groups
    is_few = counts.groups < LEAST_GROUPS or (rarest < LEAST_OF_CLASS and name != "accuracy")
    is_exact = which == CONSTANT and name != "accuracy" and moments.error < 1e-12
    if is_few or is_exact or math.isnan(moments.fourth):
        return Figure(_rounded(value), *[_rounded(value)] * 2 * is_exact)
    bounds = counts.loss_bounds if name == "loss" else bounds_of(name) or ANY
    is_difference = which.startswith(MINUS)
    groups = counts.groups if name in MEANS_OVER_ALL else rarest
    records = counts.records if name in ("sensitivity", "specificity") else counts.rows(groups)
    low, high = interval(
        value, moments, ANY if is_difference else bounds, groups=groups, records=records
    )
    if is_difference and bounds == SHARE:
        if moments.error < 1e-9:  # no record tells them apart: the rule of three
            low, high = value - 3 / groups, value + 3 / groups
        low, high = max(-1.0, low), min(1.0, high)
    return Figure(*map(_rounded, (value, low, high)))


def _rounded(value: float) -> float:
    return float(f"{value:.{DIGITS}g}")
