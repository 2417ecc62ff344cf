"""Turns each site's predictions into a study's evaluation, and decides which figures it may show.

There are two kinds of figures. Those *within sites* compare a record only with others of its site,
and each model gets them. *Pooled* figures, such as the AUROC of all records together, exist only
for the joint model.

Rules kept here:
- the result follows only from totals, so it is the same at every site;
- a metric that too few sites contribute to is dropped before it is summed, because the sum would
  reveal their own figures;
- a figure is withheld if it rests on fewer groups of records than the highest threshold of all
  owners;
- so is a figure that misses that threshold once a site subtracts its own part. If that is so only
  for a class, the main metric and the loss remain, which count no outcomes.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

import numpy as np
import torch

from gossipd.tasks.intervals import (
    ANY,
    POSITIVE,
)
from gossipd.tasks.metrics import title_of
from gossipd.tasks.scoring import Scoring
from gossipd.tasks.withholding import SETTING
from gossipd_study.answer.study_evaluation import (
    JOINT,
    TITLES,
    Figure,
    StudyEvaluation,
)
from gossipd_study.statistics.computation import Computation, Group
from gossipd_study.statistics.disclosure import exposed, too_few
from gossipd_study.statistics.evaluation.answers import Answers
from gossipd_study.statistics.evaluation.intervals import (
    DIGITS,
    POOLED,
    Cohort,
    Key,
    estimate_figures,
)
from gossipd_study.statistics.evaluation.pooled import Pooled, pooled
from gossipd_study.statistics.evaluation.ratios import Ratio, within_site
from gossipd_study.statistics.figures import rounded
from gossipd_study.statistics.fixed_point import totals_of_floats
from learner.job.settings import Job

MAX_OUTPUT = 1e8  # the squares of larger outputs may not fit a total
ROUNDING = 1e-5  # rounding can put a loss of zero this far below zero


def figures_of(
    answers: Answers, scoring: Scoring, job: Job, group: Group
) -> Computation[StudyEvaluation]:
    """Compute the evaluation over all sites.

    `answers` holds the models' predictions for this site's records, of which there must be at least
    one. `scoring` has the task, the class that counts as the event, and the targets' unit."""
    is_site_exposed, is_class_exposed = yield from _check_parts(answers, scoring, group)
    cohort = yield from _count_cohort(answers, scoring, group, counts_classes=not is_site_exposed)
    evaluation = StudyEvaluation(
        answers.method, cohort.records, cohort.groups, event=scoring.event_name, unit=scoring.unit
    )
    notes = list(answers.notes)
    for model in cohort.failed_models:
        notes.append(
            f"There are no figures for {TITLES[model]}: training has diverged; lower optimizer.lr."
        )
    if is_site_exposed:
        notes.append(f"All figures are withheld: {too_few(cohort.min_groups)} ({SETTING}).")
        return replace(evaluation, notes=tuple(notes))
    counted_items = (
        "records or groups with an event" if scoring.task.has_events else "records or groups"
    )
    too_few_phrase = f"fewer than {cohort.min_groups} {counted_items} ({SETTING})"
    if cohort.withholds("loss"):  # the metric that needs the fewest records
        notes.append(f"All figures are withheld: they would rest on {too_few_phrase}.")
    if cohort.withholds("loss") or JOINT in cohort.failed_models:
        return replace(evaluation, notes=tuple(notes))

    # The metrics within sites.
    joint_outputs = answers.outputs[JOINT]
    main_metric = scoring.task.main_figure(joint_outputs.shape[1])
    # In a sum of two sites, each can subtract its own terms and get the other's. So with secure
    # aggregation, a metric needs three sites.
    min_sites = min(len(group.sites), 3 if job.privacy.secure_aggregation else 2)
    ratios = _ratios_within_site(answers, scoring, cohort)
    ratios = yield from _drop_if_few_sites(ratios, min_sites)
    if Key(JOINT, main_metric) not in ratios and not cohort.withholds(main_metric):
        notes.append(
            f"There is no {title_of(main_metric)} within sites: fewer than {min_sites} sites have"
            " different outcomes to compare."
        )
        if scoring.task.has_events:  # Cox's loss compares records too, so nothing is left
            return replace(evaluation, notes=tuple(notes))

    # The pooled metrics and the plots.
    across_sites = Pooled()
    if cohort.withholds("auroc"):  # stands for all metrics that need enough groups in each class
        notes.append(
            f"Figures that treat the classes apart are withheld: a class has {too_few_phrase}."
        )
    else:
        min_records = cohort.records_in(cohort.min_groups)
        across_sites = yield from pooled(joint_outputs, answers.y, scoring, job, min_records)
    for metric, ratio in across_sites.ratios.items():
        ratios[Key(POOLED, metric)] = ratio

    if is_class_exposed:
        main_model = POOLED if main_metric in across_sites.ratios else JOINT
        main_key = Key(main_model, main_metric)
        ratios = {key: ratios[key] for key in ratios if key.metric == "loss" or key == main_key}
        across_sites = Pooled()
        notes.append(
            "The evaluation is coarser: it has no plots, and compares models by their loss."
            f" Otherwise {too_few(cohort.min_groups)}."
        )

    figures = yield from estimate_figures(ratios, answers, cohort)
    values: dict[str, dict[str, Figure]] = {}  # both by model and metric
    differences: dict[str, dict[str, Figure]] = {}
    for key, figure in figures.items():
        table = differences if key.is_difference else values
        table.setdefault(key.model, {})[key.metric] = figure
    overall = values.get(JOINT, {}) | values.get(POOLED, {})
    if across_sites.calibration_error is not None:
        overall["calibration_error"] = Figure(rounded(across_sites.calibration_error, DIGITS))
    return replace(
        evaluation,
        main=main_metric if main_metric in overall else "loss",
        figures=overall,
        within_sites={model: values[model] for model in TITLES if model in values},
        joint_minus={model: differences[model] for model in TITLES if model in differences},
        roc=across_sites.roc,
        calibration=across_sites.calibration,
        notes=tuple(notes),
    )


def _check_parts(
    answers: Answers, scoring: Scoring, group: Group
) -> Computation[tuple[bool, bool]]:
    """Return whether all evaluated records of a site are exposed, and whether a class is."""
    if not group.checks_parts:
        return False, False
    own_limit = np.zeros(len(group.sites), np.int64)
    own_limit[group.own] = group.least_records
    limits = yield own_limit
    strictest = replace(group, least_records=int(limits.max()))
    group_count = int(answers.groups.max()) + 1
    (is_site_exposed,) = yield from exposed([[group_count]], strictest)
    class_sizes = _class_sizes(answers, scoring, group_count)
    if is_site_exposed or not class_sizes:
        return bool(is_site_exposed), False
    (is_class_exposed,) = yield from exposed([class_sizes], strictest)
    return False, bool(is_class_exposed)


def _count_cohort(
    answers: Answers, scoring: Scoring, group: Group, *, counts_classes: bool
) -> Computation[Cohort]:
    """Count the records of all sites, and learn the thresholds and which models have failed."""
    own_group_count = int(answers.groups.max()) + 1
    own_failures = []
    has_negative_loss = False  # possible with densities, and with Cox's loss if times are tied
    for outputs in answers.outputs.values():
        is_usable = bool((outputs.abs() < MAX_OUTPUT).all())
        own_failures.append(not is_usable)
        if is_usable and scoring.task.losses(outputs, answers.y).min() < -ROUNDING:
            has_negative_loss = True
    own_limit = np.zeros(len(group.sites))  # one slot for each site
    own_limit[group.own] = group.least_records

    totals = yield from totals_of_floats(
        [len(answers.y), own_group_count, has_negative_loss],
        _class_sizes(answers, scoring, own_group_count) if counts_classes else [],
        own_limit,
        own_failures,
    )
    counts, class_sizes, limits, failures = (total.astype(int).tolist() for total in totals)
    records, groups, sites_with_negative_loss = counts
    failed = [model for model, sites in zip(answers.outputs, failures, strict=True) if sites]
    return Cohort(
        records=records,
        groups=groups,
        class_sizes=tuple(class_sizes),
        min_groups=max(limits),
        failed_models=tuple(failed),
        loss_bounds=ANY if sites_with_negative_loss else POSITIVE,
    )


def _class_sizes(answers: Answers, scoring: Scoring, group_count: int) -> list[int]:
    """Count this site's groups in each class or, for a time to an event, those with the event."""
    task = scoring.task
    if not (task.has_classes or task.has_events):
        return []
    class_of_record = task.strata(answers.y)  # for a time to an event: 0 censored, 1 event
    # Encode (class, group) as one integer, so that a group counts once in each of its classes.
    distinct_pairs = torch.unique(class_of_record * group_count + answers.groups)
    class_count = max(2, answers.outputs[JOINT].shape[1])
    sizes: list[int] = (distinct_pairs // group_count).bincount(minlength=class_count).tolist()
    return sizes if task.has_classes else sizes[1:]


def _ratios_within_site(answers: Answers, scoring: Scoring, cohort: Cohort) -> dict[Key, Ratio]:
    """Return this site's terms of each usable model's metrics, without the withheld metrics."""
    folds = answers.folds.numpy()
    ratios = {}
    for model, outputs in answers.outputs.items():
        if model in cohort.failed_models:
            continue
        for metric, ratio in within_site(outputs, answers.y, folds, scoring).items():
            if not cohort.withholds(metric):
                ratios[Key(model, metric)] = ratio
    return ratios


def _drop_if_few_sites(
    ratios: Mapping[Key, Ratio], min_sites: int
) -> Computation[dict[Key, Ratio]]:
    """Drop the metrics, or single labels of one, to which fewer than `min_sites` contribute."""
    contributes = [ratio.denominator.any(1) for ratio in ratios.values()]
    site_counts = yield from totals_of_floats(*contributes)
    kept = {}
    for (key, ratio), sites in zip(ratios.items(), site_counts, strict=True):
        has_enough_sites = sites >= min_sites
        if has_enough_sites.all():
            kept[key] = ratio
        elif has_enough_sites.any():
            kept[key] = replace(
                ratio,
                numerator=ratio.numerator[has_enough_sites],
                denominator=ratio.denominator[has_enough_sites],
            )
    return kept
