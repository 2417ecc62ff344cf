"""Tells a script's edits of a fragment in flight from its steps.

A result overwrites its fragment, and so drops the steps of the flight. But a script may also have
set weights: it has initialized a layer anew, merged an adapter, or loaded a file. An *edited*
tensor keeps its values, which leave in the next turn. `gossipd.script.model.script_writes` notices
most edits. This module tells the others by their size: the tensor has moved much further in flight
than in the rest of its turn, and than the result would move it.

Rules kept here:
- only samples are compared, and only at a leg's end. An edit of a few values may be missed;
- all processes come to the same verdict, however a tensor is divided among them.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from gossipd.script.model.buckets import Bucket, batches, norms
from gossipd.script.model.fingerprint import sample_of
from gossipd.script.processes.ranks import Ranks

if TYPE_CHECKING:
    from torch import Tensor

SAMPLE_VALUES = 2048  # of each share
MIN_RATIO = 2  # between an edit and the two movements with which it is compared


@dataclass(frozen=True, slots=True)
class Sample:
    """Some values of this process's share of a piece, as float32 on its device."""

    number: int  # of the tensor in the model
    own: Tensor
    joint: Tensor


def take_samples(shares: Iterable[tuple[int, Tensor, Tensor]]) -> list[Sample]:
    """Take each share's number, own values and joint values. Does not wait for a device."""
    import torch

    pairs = (
        (sample_of(own, SAMPLE_VALUES), (number, sample_of(joint, SAMPLE_VALUES)))
        for number, own, joint in shares
        if own.numel()
    )
    samples: list[Sample] = []
    for batch, companions in batches(pairs, max_on_host=math.inf):
        bucket = Bucket(batch)
        numbers, joint_batch = zip(*companions, strict=True)
        copies = (bucket.views(bucket.copy(parts, torch.float32)) for parts in (batch, joint_batch))
        samples += map(Sample, numbers, *copies)
    return samples


def edited_tensors(left: list[Sample], back: list[Sample], ranks: Ranks) -> set[int]:
    """Compare a fragment as it `left` with what it is when its result is `back`. All processes call
    this. Waits for the device."""
    if _layout(left) != _layout(back):  # the script has moved its model
        left = back
    moves = [
        *_differences([sample.own for sample in back], left),  # in flight
        *_differences([sample.joint for sample in left], left),  # in the rest of the turn
        *_differences([sample.joint for sample in back], left),  # by the result
    ]
    numbers = [sample.number for sample in left]
    edited = set()
    # The first norm shows an edit of all values, and the second one of a few.
    for order, combine in ((2, math.hypot), (math.inf, max)):
        sizes = norms(moves, order)
        own = [(number, sizes[place :: len(left)]) for place, number in enumerate(numbers)]
        by_tensor = defaultdict(list)
        for of_process in ranks.collected(own):
            for number, of_share in of_process:
                by_tensor[number].append(of_share)
        for number, of_shares in by_tensor.items():
            in_flight, *others = (combine(0.0, *column) for column in zip(*of_shares, strict=True))
            if MIN_RATIO * max(others) < in_flight < math.inf:
                edited.add(number)
    return edited


def _layout(samples: list[Sample]) -> list[object]:
    return [(sample.number, sample.own.shape, sample.own.device) for sample in samples]


def _differences(values: list[Tensor], left: list[Sample]) -> list[Tensor]:
    """Subtract the values that have left. A process may have no share."""
    import torch

    sent = [sample.own for sample in left]
    return list(torch._foreach_sub(values, sent)) if sent else []  # noqa: SLF001
