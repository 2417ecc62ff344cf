"""Divides a data set that every peer has into parts, as the job's section [partition] says.

Rules kept here:
- the parts depend only on labels, settings and seed, so all peers compute the same parts without
  messages;
- each sample is in exactly one part, except for kinds that can leave samples out. With
  `partition.overlap` it may be in several parts, and several times in one;
- only training samples are dealt out, so no part has a held-out one;
- no part is empty: impossible partitions are refused with advice.

A partition's *kind*, such as "dirichlet", selects the function in RULES that deals out the samples.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import numpy
import torch
from torch import LongTensor, Tensor

from gossipd.splits import RULES as COMMON_RULES
from gossipd.splits import CannotSplit
from learner.data import splits
from learner.data.dataset import Dataset
from learner.data.held_out.records import Units
from learner.data.split_report import SplitReport
from learner.errors import LearnerError
from learner.job import settings as job
from learner.job.checks import check_partition

# (labels int64 [n], partition, seed) -> the sample indices int64 of each part, in any order.
Rule = Callable[[Tensor, job.Partition, int], list[Tensor]]

RULES: dict[str, Rule] = {**COMMON_RULES, "classes": splits.classes, "ratios": splits.ratios}
# The kinds that allow every class in every part.
KINDS_WITH_ALL_CLASSES = ("iid", "dirichlet", "contiguous", "quantity")
# For each kind with a parameter: the setting that a report shows beside the kind.
SHOWN_SETTING = {
    "dirichlet": "alpha", "quantity": "alpha", "gamma-similarity": "gamma", "shards": "shards",
}  # fmt: skip


def split(labels: Tensor, partition: job.Partition, seed: int) -> list[LongTensor]:
    """Return the sorted sample indices, int64, of each part. `labels` is int64 [n]. The kind "none"
    gives one part.

    Raises LearnerError: (job) for contradictory settings; (data) if the data cannot be divided in
    this way, for instance into more parts than samples.
    """
    if partition.kind == "none":
        return [_indices(torch.arange(len(labels)))]
    if problems := check_partition(partition, "job"):
        raise LearnerError("job", "\n".join(str(problem) for problem in problems))
    if len(labels) < partition.parts:
        raise LearnerError(
            "data", f"{len(labels)} training samples cannot be split into {partition.parts}"
            f" parts; set partition.parts to at most {len(labels)}",
        )  # fmt: skip
    try:
        parts = RULES[partition.kind](labels, partition, seed)
    except CannotSplit as error:
        raise LearnerError("data", str(error)) from None
    _refuse_empty_parts(parts, partition)
    return [_indices(part) for part in parts]


def parts_of(dataset: Dataset, partition: job.Partition, seed: int) -> list[LongTensor]:
    """Like `split`, for the training samples of a data set.

    Each group goes to one part as a whole, as each patient is at one hospital. That is impossible
    if the partition assigns classes to parts and a group has several classes. Then groups are
    ignored.
    """
    labels = dataset.strata  # the classes; all 0 if the task has none
    if not dataset.grouped_by or dataset.train_groups is None or partition.kind == "none":
        return split(labels, partition, seed)
    # Number the groups in the order of the data, because some kinds of partition follow that order.
    # The double argsort gives each group's rank by its first record.
    _, first_records, sorted_group = numpy.unique(
        dataset.train_groups.numpy(), return_index=True, return_inverse=True
    )
    group_of_record = numpy.argsort(numpy.argsort(first_records))[sorted_group]
    group_count = len(first_records)
    # Give each group the rarest class among its records, so that `split` can treat the groups like
    # samples. Only `Units.classes` is needed, so any numbers can stand in for the units' keys.
    group_classes = torch.from_numpy(
        Units(first_records.astype(numpy.uint64), group_of_record).classes(labels.numpy())
    )
    assigns_classes = partition.kind not in KINDS_WITH_ALL_CLASSES
    if assigns_classes and not torch.equal(group_classes[group_of_record], labels):
        return split(labels, partition, seed)
    if group_count < partition.parts:
        raise LearnerError(
            "data",
            f"{group_count} groups ({dataset.grouped_by}) cannot be split into"
            f" {partition.parts} parts; set partition.parts to at most {group_count}",
        )
    # Each record is in a part as often as its group. `repeat_interleave` turns these counts into
    # indices: [2, 0, 1] gives [0, 0, 2].
    group_counts_by_part = (
        part.bincount(minlength=group_count) for part in split(group_classes, partition, seed)
    )
    return [
        _indices(torch.repeat_interleave(group_counts[group_of_record]))
        for group_counts in group_counts_by_part
    ]


def take(dataset: Dataset, partition: job.Partition, part: int, seed: int) -> Dataset:
    """`dataset` with only the training samples of `part`, and all test samples.

    With the kind "none", every part has all samples. Raises LearnerError (job) for a part that does
    not exist, and the errors of `split`.
    """
    if part < 0 or (partition.kind != "none" and part >= partition.parts):
        raise LearnerError(
            "job", f"there is no part {part}: parts go from 0 to {partition.parts - 1}; give each"
            " peer another part in that range, or set partition.parts higher in the job",
        )  # fmt: skip
    if partition.kind == "none" or not len(dataset.y_train):
        return dataset
    chosen = parts_of(dataset, partition, seed)[part]
    if partition.overlap and dataset.train_groups is None:
        # The part may have a record several times. Make each record a group, so that
        # cross-validation keeps its copies in one fold.
        dataset = replace(dataset, train_groups=torch.arange(len(dataset.y_train)))
    return dataset.only(chosen)


def report(dataset: Dataset, partition: job.Partition, seed: int) -> SplitReport:
    """The number of training samples of each class in each part, or of all samples if there are no
    classes. Raises the errors of `split`."""
    words = [partition.kind]
    if setting := SHOWN_SETTING.get(partition.kind):
        words.append(f"{setting} {getattr(partition, setting):g}")
    if partition.overlap and partition.kind == "ratios":
        words.append("overlapping")
    return SplitReport.of(
        dataset.strata,
        parts_of(dataset, partition, seed),
        classes=dataset.classes if dataset.has_classes else 1,
        class_names=dataset.class_names if dataset.has_classes else (),
        title=", ".join([*words, f"seed {seed}"]),
    )


def _refuse_empty_parts(parts: list[Tensor], partition: job.Partition) -> None:
    empty = [f"{index + 1}/{len(parts)}" for index, part in enumerate(parts) if not len(part)]
    if empty:
        few = ", ".join(empty[:5]) + (" …" if len(empty) > 5 else "")
        raise LearnerError(
            "data", f"the partition {partition.kind} leaves {len(empty)} of {len(parts)} parts"
            f" empty ({few}); use fewer parts, or give these a larger fraction",
        )  # fmt: skip


def _indices(part: Tensor) -> LongTensor:
    """Sort a part's indices, and declare their type."""
    return part.sort().values  # type: ignore[return-value]
