"""The bytes of the *joint state*: what all members with one joint model have in their memory.

The entries follow each other in the order of `_layout`, without a header. The length shows how many
there are: one with `dpsgd` and in a run's first turn, three before the first entry with `scaffold`,
and otherwise all.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import accumulate, takewhile

import torch
from torch import Tensor

from learner.algorithms.joint import LAST_TRACKER, START, digest_of
from learner.errors import LearnerError
from learner.protocol.channel import Buffer
from learner.training.local_training import CORRECTION_DTYPE


def _layout(weight_count: int) -> dict[str, tuple[torch.dtype, int]]:
    """Return each entry's type and length. `learner.algorithms.scaffold` describes them."""
    return {
        START: (torch.float32, weight_count),
        "momentum": (CORRECTION_DTYPE, weight_count),
        "beta": (CORRECTION_DTYPE, 1),
        LAST_TRACKER: (CORRECTION_DTYPE, weight_count),
    }


def encode(memory: Mapping[str, Tensor], trailer: bytes) -> memoryview:
    """Copy the joint state out of an algorithm's memory, and append `trailer`."""
    layout = _layout(memory[START].numel())
    parts = [
        memory[name].to("cpu", layout[name][0]).flatten().view(torch.uint8)
        for name in takewhile(memory.__contains__, layout)
    ]
    return torch.cat([*parts, torch.tensor(list(trailer), dtype=torch.uint8)]).numpy().data


def decode(data: Buffer, *, weight_count: int, digest: str) -> dict[str, Tensor]:
    """The inverse of `encode`. Raises LearnerError (layout) unless the state has this digest."""
    layout = _layout(weight_count)
    sizes = [dtype.itemsize * count for dtype, count in layout.values()]
    ends = list(accumulate(sizes))
    if len(data) not in (ends[0], ends[2], ends[-1]):
        raise LearnerError("layout", f"no joint state of this model has {len(data)} bytes")
    parts = torch.split(
        torch.frombuffer(data, dtype=torch.uint8), sizes[: ends.index(len(data)) + 1]
    )
    state = {
        name: part.clone().view(layout[name][0])[None]
        for name, part in zip(layout, parts, strict=False)
    }
    if digest_of(state) != digest or not all(entry.isfinite().all() for entry in state.values()):
        raise LearnerError("layout", "this joint state is not the one on which the others agree")
    return state
