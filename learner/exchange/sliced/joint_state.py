"""The bytes of a joint model's `SharedState`, which a member gives to one that joins its history.

The tensors follow each other in the order of `_layout`, without a header. The length shows how many
there are: one with `dpsgd` and in a run's first turn, three before the first entry with `scaffold`,
and otherwise all.
"""

from __future__ import annotations

from itertools import accumulate

import torch

from gossipd.system.scratch import Scratch
from learner.aggregation.mean import finite_rows
from learner.algorithms.joint import digest_of, joined_digest
from learner.algorithms.scaffold_state import SharedState
from learner.errors import LearnerError
from learner.protocol.channel import Buffer
from learner.protocol.shared_memory import allocate_to_give
from learner.slices.history import fragments_in
from learner.training.local_training import CORRECTION_DTYPE


def _layout(weight_count: int) -> dict[str, tuple[torch.dtype, int]]:
    """Return the type and the length of each field that is sent."""
    return {
        "start": (torch.float32, weight_count),
        "momentum": (CORRECTION_DTYPE, weight_count),
        "beta": (CORRECTION_DTYPE, 1),
        "last_tracker": (CORRECTION_DTYPE, weight_count),
    }


def of_model(data: Buffer, *, weight_count: int) -> SharedState | None:
    """Return the state that has only a model's exchanged weights, with which its bytes begin, as a
    view. Return None if they are missing or not finite."""
    if len(data) < torch.float32.itemsize * weight_count:
        return None
    start = torch.frombuffer(data, dtype=torch.float32, count=weight_count)[None]
    return SharedState(start) if all(finite_rows(start)) else None


def encode(
    state: SharedState, *, weight_count: int, trailer: bytes, scratch: Scratch
) -> memoryview:
    """Copy the state, and append `trailer`."""
    parts = []
    for name, (dtype, _) in _layout(weight_count).items():
        if (tensor := getattr(state, name)) is None:
            break
        parts.append(tensor.to("cpu", dtype).flatten().view(torch.uint8))
    parts.append(torch.tensor(list(trailer), dtype=torch.uint8))
    data = allocate_to_give(sum(map(len, parts)), scratch)
    torch.cat(parts, out=torch.frombuffer(data, dtype=torch.uint8))
    return data


def decode(data: Buffer, *, weight_count: int, digest: str) -> SharedState:
    """Return the state as views of `data`. Raises LearnerError (layout) unless it has this
    digest."""
    layout = _layout(weight_count)
    sizes = [dtype.itemsize * count for dtype, count in layout.values()]
    ends = list(accumulate(sizes))
    if len(data) not in (ends[0], ends[2], ends[-1]):
        raise LearnerError("layout", f"no joint state of this model has {len(data)} bytes")
    parts = torch.split(
        torch.frombuffer(data, dtype=torch.uint8), sizes[: ends.index(len(data)) + 1]
    )
    tensors = {
        name: part.view(layout[name][0])[None] for name, part in zip(layout, parts, strict=False)
    }
    state = SharedState(**tensors)
    fragments = (state.part(fragment.part(weight_count)) for fragment in fragments_in(digest))
    has_digest = joined_digest(list(map(digest_of, fragments))) == digest
    if not has_digest or not all(all(finite_rows(part)) for part in tensors.values()):
        raise LearnerError("layout", "this joint state is not the one on which the others agree")
    return state
