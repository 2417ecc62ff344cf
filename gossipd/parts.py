"""Implements `gossipd.part` and `gossipd.split`, which give a script its part of a data set.

They are for trials and the laboratory, where all owners have the same files.
"""

from __future__ import annotations

import math
import os
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from torch import Tensor

PART = "GOSSIPD_DATA_PART"
SEED = "GOSSIPD_SEED"  # the laboratory sets this variable to the run's seed
DEFAULT_SEED = 1  # as in a job
# The kinds of split that use only the number of records, not their classes.
WITHOUT_CLASSES = ("iid", "contiguous", "quantity")

_asked_at = 0.0


@dataclass(frozen=True, slots=True)
class _Settings:
    """The settings of a job's table [partition] that the functions in `gossipd.splits` read."""

    parts: int
    alpha: float
    gamma: float
    shards: int


def part() -> tuple[int, int]:
    """Return this owner's part as `(index, count)`, with the index from 0. It needs no daemon, so
    call it before you load the data.

    `gossipd local` and the laboratory give each owner a part. Elsewhere the result is `(0, 1)`,
    unless GOSSIPD_DATA_PART is set, as in `2/8` for the second of eight parts. Raises ValueError if
    that variable has another form.
    """
    global _asked_at
    _asked_at = _asked_at or time.time()
    text = os.environ.get(PART, "").strip()
    if not text:
        return 0, 1
    number, _, count = text.partition("/")
    if not (number.isdecimal() and count.isdecimal() and 1 <= int(number) <= int(count)):
        raise ValueError(f"{PART} is {text!r}; write it as 2/8 for the second of eight parts")
    return int(number) - 1, int(count)


def asked_for_part_at() -> float:
    """The Unix time at which this process first called `part` or `split`; 0 if it has not.

    The laboratory gives other owners only the files that the script has written before that time,
    such as downloads, because later ones may depend on the part.
    """
    return _asked_at


def split(
    labels: Any,
    kind: str = "iid",
    *,
    alpha: float = 0.5,
    gamma: float = 0.5,
    shards: int = 2,
    seed: int | None = None,
) -> list[int]:
    """Return the sorted indices of this owner's `part` of a data set that all owners have:

        mine = Subset(train_set, gossipd.split(train_set.targets, "dirichlet", alpha=0.3))

    `labels` has one class for each record, as numbers or texts, in a list, an array or a tensor.
    `kind`, `alpha`, `gamma` and `shards` mean the same as in a job's table [partition], and give
    the same parts (`gossipd.splits`). The default `seed` is the run's seed in the laboratory, and 1
    elsewhere. With a single part, this returns all indices.

    Raises ValueError if these labels cannot be split in that way.
    """
    import torch

    from gossipd.splits import RULES, CannotSplit

    if not isinstance(kind, str) or kind not in RULES:
        known = ", ".join(RULES)
        raise ValueError(f"gossipd.split: {kind!r:.60} is no kind of split; known: {known}")
    if isinstance(labels, torch.utils.data.Dataset) and kind not in WITHOUT_CLASSES:
        raise ValueError(
            f"gossipd.split: the kind {kind} needs the records' classes, not the data set. Pass"
            " dataset.targets, or [label for _, label in dataset]"
        )
    if not (0 < alpha < math.inf and 0 <= gamma <= 1 and shards >= 1):
        raise ValueError("gossipd.split needs alpha > 0, gamma from 0 to 1, and shards ≥ 1")
    index, count = part()
    classes = _class_numbers(labels, kind)
    if len(classes) < count:
        raise ValueError(f"gossipd.split: {len(classes)} records are too few for {count} owners")
    if seed is None:
        seed = int(os.environ.get(SEED, DEFAULT_SEED))
    try:
        with torch.device("cpu"):  # the script may have another default device
            parts = RULES[kind](classes, _Settings(count, alpha, gamma, shards), seed)
    except CannotSplit as error:
        # The error names a job's settings, which a script passes as arguments.
        advice = str(error).replace("partition.parts", "the owners").replace("partition.", "")
        raise ValueError(f"gossipd.split: {advice}") from None
    return sorted(parts[index].tolist())


def _class_numbers(labels: Any, kind: str) -> Tensor:
    """Return each record's class as its rank among the sorted classes: int64 [n], from 0. For a
    `kind` that ignores classes, all are 0.
    """
    import torch

    if kind in WITHOUT_CLASSES:
        return torch.zeros(len(labels), dtype=torch.int64, device="cpu")
    values = [_plain(label) for label in _plain(labels)]
    if all(isinstance(value, list | tuple) and len(value) == 1 for value in values):  # a column
        values = [_plain(value[0]) for value in values]
    has_texts = any(isinstance(value, str) for value in values)
    if has_texts and all(isinstance(value, str | int | float) for value in values):
        values = [str(value) for value in values]
    elif not (all(map(_is_whole, values)) or all(isinstance(value, bytes) for value in values)):
        raise ValueError(
            f"gossipd.split: the kind {kind} needs one class for each record, and none missing."
            f" Pass classes, such as bins of the targets, or take {', '.join(WITHOUT_CLASSES)}"
        )
    ranks = {value: rank for rank, value in enumerate(sorted(set(values)))}
    return torch.tensor([ranks[value] for value in values], dtype=torch.int64, device="cpu")


def _plain(value: Any) -> Any:
    """Convert an array, a tensor or a scalar of theirs to Python's own types."""
    return value.tolist() if hasattr(value, "tolist") else value


def _is_whole(value: object) -> bool:
    return isinstance(value, int) or (isinstance(value, float) and value.is_integer())
