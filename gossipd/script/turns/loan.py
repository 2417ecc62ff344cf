"""Lends the joint model to a script that streams, for one step.

Such a script never has the joint model by itself. But it may validate or save whenever `peer.step`
returns true, and expects that model then. So it gets the joint weights now and then. After its next
step, its unsent change is added back.

Rules kept here:
- adding the change back keeps a script's zeros, and the bounds that it clamps to;
- loans take at most MAX_TIME_FRACTION of the time. A fixed plan has one in each turn instead, so
  that its result does not depend on the clock.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import accumulate, pairwise, starmap
from typing import TYPE_CHECKING

from gossipd.script.model.buckets import pieces
from gossipd.script.model.passing_copies import empty_tensors
from gossipd.script.model.tensors import Tensors, local_shard, own_shards
from gossipd.script.processes.ranks import Ranks
from gossipd.script.subclasses import assign, is_wrapper, plain
from gossipd.system.scratch import Scratch

if TYPE_CHECKING:
    from torch import Tensor

MAX_TIME_FRACTION = 0.01


@dataclass(frozen=True, slots=True)
class _Unsent:
    """How this process's shard of a tensor has differed from the joint model, flattened."""

    tensor: Tensor
    change: Tensor  # on the CPU. For a parameter, bfloat16 is enough and takes half the memory
    low: Tensor  # the shard's smallest value
    high: Tensor | None  # its largest one; None for a buffer, which may count upwards
    # Masks, None if they are empty: where only the script has had a zero, and only the joint model.
    own_zeros: Tensor | None
    joint_zeros: Tensor | None

    def add_back(self) -> None:
        local = local_shard(self.tensor)
        flat = plain(local).contiguous().view(-1)
        low, high = flat.aminmax()
        low = low.minimum(self.low.to(low))
        if self.high is not None:
            high = high.maximum(self.high.to(high))
        for part in _parts_of(flat):
            stepped = flat[part]
            values = stepped + self.change[part].to(flat.device)
            values.clamp_(min=low)
            if self.high is not None:
                values.clamp_(max=high)
                zeros = stepped == 0
                if self.joint_zeros is not None:  # the step has not made these
                    zeros &= ~self.joint_zeros[part].to(flat.device)
                if self.own_zeros is not None:
                    zeros |= self.own_zeros[part].to(flat.device)
                values.masked_fill_(zeros, 0)
            stepped.copy_(values if local.is_floating_point() else values.round_())
        if is_wrapper(local) or not local.is_contiguous():  # `flat` is a copy
            assign(local, flat.view(local.shape))


def _parts_of(flat: Tensor) -> Iterator[slice]:
    """Cut a flat tensor as `pieces` does. On the CPU, whole temporary tensors would each leave a
    gap in the heap, and the gaps add up to the size of the model."""
    ends = accumulate(map(len, pieces(flat)), initial=0)
    return starmap(slice, pairwise(ends))


def _zeros_of(values: Tensor, *, but_not: Tensor) -> Tensor | None:
    if values.is_cpu and values.count_nonzero() == len(values):  # which needs no mask
        return None
    zeros = (values == 0) & (but_not != 0)
    return zeros.cpu() if zeros.any() else None


def _memory_for_changes(weights: list[Tensor], scratch: Scratch) -> dict[int, Tensor]:
    """Allocate a flat tensor for this process's shard of each weight, by its id."""
    import torch

    kinds = [(torch.Size([local_shard(weight).numel()]), torch.bfloat16) for weight in weights]
    return dict(zip(map(id, weights), empty_tensors(scratch, kinds), strict=True))


class Loans:
    """The loans of one script. All processes call the methods."""

    def __init__(self, ranks: Ranks) -> None:
        self._ranks = ranks
        self._unsent: list[_Unsent] | None = None
        self._lending_s = 0.0
        self._next_at = 0.0

    @property
    def is_open(self) -> bool:
        """Whether the script's unsent change is set aside."""
        return self._unsent is not None

    def is_affordable(self) -> bool:
        return self._ranks.all(time.monotonic() >= self._next_at)

    def lend(
        self, tensors: Tensors, joint: memoryview | None, scratch: Scratch, *, buffers: bool
    ) -> None:
        """Set the unsent change aside, and load the `joint` model."""
        import torch

        began = time.monotonic()
        changes = _memory_for_changes(tensors.current_parameters(), scratch)
        self._unsent = []
        for tensor, values in own_shards(tensors.parts(joint, buffers), self._ranks, torch.float32):
            own = plain(local_shard(tensor)).reshape(-1)
            if not own.numel():
                continue
            is_parameter = id(tensor) in changes
            lent = values.to(own.device, own.dtype).reshape(-1)
            if is_parameter:
                change = changes[id(tensor)]
            else:
                change = torch.empty(len(own), dtype=torch.float32, device="cpu")
            for part in _parts_of(own):
                change[part].copy_(own[part].float() - lent[part].float())
            low, high = own.aminmax()
            self._unsent.append(
                _Unsent(
                    tensor,
                    change,
                    low,
                    high if is_parameter else None,
                    own_zeros=_zeros_of(own, but_not=lent),
                    joint_zeros=_zeros_of(lent, but_not=own),
                )
            )
        tensors.replace(joint, buffers=buffers)
        self._lending_s = time.monotonic() - began

    def add_back(self) -> None:
        """Add the unsent change to the script's tensors, as its step has left them."""
        began = time.monotonic()
        for unsent in self._unsent or ():
            unsent.add_back()
        self._unsent = None
        now = time.monotonic()
        self._next_at = now + (self._lending_s + now - began) / MAX_TIME_FRACTION

    def drop(self) -> None:
        """Let the script keep the joint model."""
        self._unsent = None
