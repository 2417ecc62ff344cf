"""The two kinds of partition in which the job lists the classes of each part.

`gossipd.splits` has the other kinds.

Rules kept here:
- `classes` and `ratios` map labels, int64 [n], to the sample indices of each part, in any order;
- a sample is in at most one part, except in `ratios` with `partition.overlap`. `ratios`, and
  `classes` with `drop_rest`, can leave samples out;
- `partition.split` has checked the settings. These functions check them against the data, and raise
  LearnerError (data) with advice.
"""

from __future__ import annotations

from collections import defaultdict

import numpy
import torch
from torch import Tensor

from gossipd.splits import numpy_generator, samples_by_class, split_groups
from learner.data.class_ratios import Counts, allocate, allocate_overlapping
from learner.errors import LearnerError
from learner.job import settings as job
from learner.job.checks import class_numbers


def classes(labels: Tensor, partition: job.Partition, seed: int) -> list[Tensor]:
    """Give each part the classes that `partition.classes` lists for it. A class that is listed for
    several parts is split evenly among them, at random.
    """
    # `by_class` has the indices of each class's samples, in a random order.
    by_class = samples_by_class(labels, seed)
    parts_of_class: defaultdict[int, list[int]] = defaultdict(list)
    for part, text in enumerate(partition.classes):
        for label in class_numbers(text):
            parts_of_class[label].append(part)
    _check_classes(parts_of_class, [len(members) for members in by_class], partition)
    # The empty tensor lets `torch.cat` work for a part without classes.
    parts = [[torch.empty(0, dtype=torch.int64)] for _ in range(partition.parts)]
    for label, sharers in sorted(parts_of_class.items()):
        for part, piece in zip(sharers, by_class[label].tensor_split(len(sharers)), strict=True):
            parts[part].append(piece)
    return [torch.cat(part) for part in parts]


def ratios(labels: Tensor, partition: job.Partition, seed: int) -> list[Tensor]:
    """Draw random parts with the requested sizes and class ratios (see `class_ratios.allocate`).
    This corresponds to target_balance_ratios and subset_fractions in the project Fedland.
    """
    by_class = samples_by_class(labels, seed, classes=len(partition.ratios[0]))
    sizes = [len(members) for members in by_class]
    if partition.overlap:
        counts = allocate_overlapping(sizes, partition.ratios, partition.fractions)
        return _draw_overlapping(by_class, counts, numpy_generator(seed, "overlap"))
    counts = allocate(sizes, partition.ratios, partition.fractions)
    return split_groups(by_class, counts.T)


def _draw_overlapping(
    by_class: list[Tensor], counts: Counts, rng: numpy.random.Generator
) -> list[Tensor]:
    """Draw the parts for the counts, int64 [parts, classes], each independently from all samples. A
    part repeats a sample only after it has used all other samples of that class equally often.
    """
    parts = []
    for row in counts.tolist():
        # `resize` cuts the shuffled indices to `count`, or repeats them cyclically if it is larger.
        pieces = [
            numpy.resize(rng.permutation(members.numpy()), count)
            for members, count in zip(by_class, row, strict=True)
        ]
        parts.append(torch.from_numpy(numpy.concatenate(pieces)))
    return parts


def _check_classes(
    parts_of_class: dict[int, list[int]], sizes: list[int], partition: job.Partition
) -> None:
    """Raise LearnerError (data) if the job lists a class that has no samples, or omits a class
    without setting `drop_rest`. `sizes` has the number of samples of each class.
    """
    present = [label for label, size in enumerate(sizes) if size]
    unknown = sorted(set(parts_of_class) - set(present))
    if unknown:
        label = unknown[0]
        part = parts_of_class[unknown[0]][0]
        raise LearnerError(
            "data", f"partition.classes[{part}] lists the class {label}, which has no training"
            f" samples; the classes are {_listed(present)}",
        )  # fmt: skip
    unlisted = [label for label in present if label not in parts_of_class]
    if unlisted and not partition.drop_rest:
        raise LearnerError(
            "data", f"partition.classes lists the classes {_listed(unlisted)} for no part"
            f" ({sum(sizes[label] for label in unlisted)} samples); add them to a part, or set"
            " partition.drop_rest = true to leave them out",
        )  # fmt: skip


def _listed(labels: list[int]) -> str:
    shown = [str(label) for label in labels]
    return ", ".join(shown if len(shown) <= 20 else [*shown[:18], "…", shown[-1]])
