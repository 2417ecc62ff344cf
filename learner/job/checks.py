"""Checks a job's partition, its metrics, and its settings for a script or other code from outside.

These checks need no data.
"""

from __future__ import annotations

import dataclasses
import math
from typing import TYPE_CHECKING

from gossipd.tasks import TASKS
from gossipd.tasks.directions import is_higher_better, without_sign
from gossipd.tasks.metrics import is_larger_better, metrics_of
from gossipd.tasks.scoring import event_of
from learner.job import columns
from learner.job.algorithms import QUASI_GLOBAL, Traits, can_use_script, those
from learner.job.references import is_code_reference
from learner.schema import Problem, SchemaError, parse, suggestion

if TYPE_CHECKING:
    from learner.job.settings import Job, Partition


# The kinds of partition that do not look at classes.
WITHOUT_CLASSES = ("iid", "contiguous", "quantity", "none")


def gives_classes(name: str) -> bool:
    """Whether this data source always has classes, so that no other `data.target` is possible."""
    return not is_code_reference(name) and name.partition(":")[0] not in ("npz", "csv")


def check_data(job: Job, source: str) -> list[Problem]:
    """Check that the partition and the batch size fit what the job predicts. A peer may have its
    own data source, so `data.source` is checked only when it is loaded.
    """
    task = TASKS.get(job.data.target)  # the schema check reports an unknown task
    if task is not None and not task.has_classes and job.partition.kind not in WITHOUT_CLASSES:
        message = f'needs classes, which data.target = "{job.data.target}" has not'
        hint = f"take one of {', '.join(WITHOUT_CLASSES)}"
        return [Problem(source, "partition.kind", message, hint)]
    # `has_own_losses` is false for Cox's loss, in which a record's loss depends on other records.
    has_batches_of_one = job.training.batch_size == 1 and not job.trains_script
    if task is not None and not task.has_own_losses and has_batches_of_one:
        message = f"{task.loss_name} compares the records of a batch, so one is too few"
        return [Problem(source, "training.batch_size", message, "take 32 or more")]
    return []


def _classes(job: Job) -> tuple[str, ...]:
    """The names of the classes; () if they are known only from the data."""
    try:
        predicted = [column for column in columns.read(job.data.columns).values() if column.predict]
    except SchemaError:  # reported by `check_columns`
        return ()
    return predicted[0].classes if len(predicted) == 1 else job.data.classes


def check_figures(job: Job, source: str) -> list[Problem]:
    """Check `data.event` (the positive class) and `training.best_by` (the metric that selects the
    best model). If the classes are known only from the data, the learner checks the rest later.
    """
    if (task := TASKS.get(job.data.target)) is None:
        return []
    problems = []
    classes = _classes(job) if task.has_classes else ()
    if job.data.event and task.has_events:  # a survival task
        hint = 'in data.columns, give the column of the event events = ["…"]'
        problems.append(Problem(source, "data.event", "is for two classes", hint))
    elif job.data.event and not task.has_classes:
        problems.append(Problem(source, "data.event", "is for two classes", "leave it out"))
    elif job.data.event and classes:
        try:
            event_of(classes, job.data.event)
        except ValueError as error:
            problems.append(Problem(source, "data.event", str(error)))
    if job.trains_script:  # a script's evaluation may return any metric
        return problems
    best_by = job.training.best_by
    name = without_sign(best_by)
    known = dict.fromkeys(["loss", task.main_metric, *metrics_of(task, len(classes))])
    if name not in known:
        message = f"this job has no figure {name!r:.80}"
        problems.append(Problem(source, "training.best_by", message, suggestion(name, known)))
    elif is_higher_better(best_by) != is_larger_better(name):
        message = f"{best_by} would keep the worst model"
        problems.append(Problem(source, "training.best_by", message, f'write "{name}"'))
    return problems


def class_numbers(text: str) -> tuple[int, ...]:
    """Parse a text such as "0,1,2". Raises ValueError with a message for the user."""
    words = [word.strip() for word in text.split(",")]
    if not all(word.isascii() and word.isdecimal() for word in words):
        raise ValueError(f'{text!r} must be class numbers with commas, as in "0,1,2"')
    numbers = tuple(int(word) for word in words)
    if len(set(numbers)) < len(numbers):
        raise ValueError(f"{text!r} names a class twice")
    return numbers


def check_partition(partition: Partition, source: str) -> list[Problem]:
    """List every mistake in a partition that can be found without the data.

    The kind "none" is always valid: a peer with its own data sets this kind and leaves the other
    settings unchanged.
    """
    if partition.kind == "none":
        return []
    problems = []
    for key, kind in (
        ("classes", "classes"), ("drop_rest", "classes"), ("ratios", "ratios"),
        ("fractions", "ratios"), ("overlap", "ratios"),
    ):  # fmt: skip
        if getattr(partition, key) and partition.kind != kind:
            hint = f'set partition.kind = "{kind}", or leave it out'
            problems.append(Problem(source, f"partition.{key}", f"counts for {kind} only", hint))
    if partition.kind == "classes":
        problems += _check_per_part(partition, "classes", source)
        for index, text in enumerate(partition.classes):
            try:
                class_numbers(text)
            except ValueError as error:
                problems.append(Problem(source, f"partition.classes[{index}]", str(error)))
    if partition.kind == "ratios":
        problems += _check_ratios(partition, source)
    return problems


def _check_per_part(partition: Partition, key: str, source: str) -> list[Problem]:
    listed = len(getattr(partition, key))
    if listed == partition.parts:
        return []
    message = f"must have one item per part: {listed} for {partition.parts} parts"
    hint = f"or set partition.parts = {listed}" if listed else ""
    return [Problem(source, f"partition.{key}", message, hint)]


def _check_ratios(partition: Partition, source: str) -> list[Problem]:
    """Check a partition of the kind "ratios". For each part, `ratios` has the relative frequency of
    each class, and `fractions` the part's fraction of all records.
    """
    problems = _check_per_part(partition, "ratios", source)
    width = len(partition.ratios[0]) if partition.ratios else 0
    for index, row in enumerate(partition.ratios):
        key = f"partition.ratios[{index}]"
        if not all(0 <= share < math.inf for share in row) or not any(row):
            problems.append(Problem(source, key, "must be numbers ≥ 0, at least one above 0"))
        if len(row) != width:
            message = f"has {len(row)} classes where the first part has {width}"
            problems.append(Problem(source, key, message, "one number per class, 0 for none"))
    if partition.fractions:
        problems += _check_per_part(partition, "fractions", source)
    if not all(0 < fraction <= 1 for fraction in partition.fractions):
        message = "must be above 0 and at most 1"
        problems.append(Problem(source, "partition.fractions", message))
    elif (total := math.fsum(partition.fractions)) > 1 + 1e-9 and not partition.overlap:
        message = f"add up to {total:g}; at most 1"
        hint = "or set partition.overlap = true, so that parts share samples"
        problems.append(Problem(source, "partition.fractions", message, hint))
    return problems


def check_script(job: Job, source: str) -> list[Problem]:
    """Report the settings that a job for training scripts cannot have."""
    if not job.trains_script:
        return []
    training = job.training
    name = job.algorithm.name
    problems = []
    # A script takes the steps with its own optimizer. So the algorithm must have no update rule of
    # its own. Quasi-global momentum is the exception: it can use the momentum of that optimizer.
    if name == QUASI_GLOBAL:
        if job.gossip.fragments > 1 or training.delay:
            key = "gossip.fragments" if job.gossip.fragments > 1 else "training.delay"
            message = f"does not go with {name}, which replaces a script's momentum once a round"
            problems.append(Problem(source, key, message, 'set algorithm = "dpsgd"'))
    elif not can_use_script(job.traits):
        hint = f'take one of {QUASI_GLOBAL}, {those(can_use_script)}; "dpsgd" suits most scripts'
        message = f"{job.algorithm.name} computes gradients itself, which a script does"
        problems.append(Problem(source, "algorithm.name", message, hint))
    if job.partition.kind not in ("none", "iid"):
        hint = 'set partition.kind = "iid"; the script learns its part: peer.part, peer.parts'
        message = "needs the data, which only the script has"
        problems.append(Problem(source, "partition.kind", message, hint))
    if training.local_epochs:
        hint = "set training.local_steps"
        problems.append(Problem(source, "training.local_epochs", "a script counts steps", hint))
    return problems


def check_outside(job: Job, source: str) -> list[Problem]:
    """Check that only a user's own code has options and traits, and that the traits are valid."""
    algorithm = job.algorithm
    problems = []
    for key, name, options in (
        ("algorithm.options", algorithm.name, algorithm.options),
        ("algorithm.traits", algorithm.name, algorithm.traits),
        ("gossip.options", job.gossip.topology, job.gossip.options),
        ("robust.options", job.robust.rule, job.robust.options),
    ):
        if options and not is_code_reference(name):
            hint = f"leave it out: {name} is built in"
            problems.append(Problem(source, key, "counts for package.module:name only", hint))
    try:
        parse(Traits, algorithm.traits, source=source)
    except SchemaError as error:
        for problem in error.problems:
            key = f"algorithm.traits.{problem.key}"
            problems.append(dataclasses.replace(problem, key=key))
    return problems
