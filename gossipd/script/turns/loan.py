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
from dataclasses import dataclass
from typing import TYPE_CHECKING

from gossipd.script.model.passing_copies import empty_tensors
from gossipd.script.model.tensors import Tensors, local_shard, own_shards
from gossipd.script.processes.ranks import Ranks
from gossipd.script.subclasses import assign, plain
from gossipd.system.scratch import Scratch

if TYPE_CHECKING:
    from torch import Tensor

MAX_TIME_FRACTION = 0.01


@dataclass(frozen=True, slots=True)
class _Unsent:
    """How this process's shard of a tensor has differed from the joint model."""

    tensor: Tensor
    change: Tensor  # on the CPU. For a parameter, bfloat16 is enough and takes half the memory
    low: Tensor  # the shard's smallest value
    high: Tensor | None  # its largest one; None for a buffer, which may count upwards
    # Masks, None if they are empty: where only the script has had a zero, and only the joint model.
    own_zeros: Tensor | None
    joint_zeros: Tensor | None


def _zeros_of(values: Tensor, *, but_not: Tensor) -> Tensor | None:
    zeros = (values == 0) & (but_not != 0)
    return zeros.cpu() if zeros.any() else None


def _memory_for_changes(weights: list[Tensor], scratch: Scratch) -> dict[int, Tensor]:
    """Allocate a tensor for this process's shard of each weight, by its id."""
    import torch

    kinds = [(local_shard(weight).shape, torch.bfloat16) for weight in weights]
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
            own = plain(local_shard(tensor))
            if not own.numel():
                continue
            is_parameter = id(tensor) in changes
            lent = values.to(own.device, own.dtype)
            change = own.float() - lent.float()
            change = changes[id(tensor)].copy_(change) if is_parameter else change.cpu()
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
            local = local_shard(unsent.tensor)
            stepped = plain(local)
            values = stepped + unsent.change.to(stepped.device)
            low, high = stepped.aminmax()
            values.clamp_(min=low.minimum(unsent.low.to(low)))
            if unsent.high is not None:
                values.clamp_(max=high.maximum(unsent.high.to(high)))
                zeros = stepped == 0
                if unsent.joint_zeros is not None:  # the step has not made these
                    zeros &= ~unsent.joint_zeros.to(zeros.device)
                if unsent.own_zeros is not None:
                    zeros |= unsent.own_zeros.to(zeros.device)
                values.masked_fill_(zeros, 0)
            assign(local, values if local.is_floating_point() else values.round_())
        self._unsent = None
        now = time.monotonic()
        self._next_at = now + (self._lending_s + now - began) / MAX_TIME_FRACTION

    def drop(self) -> None:
        """Let the script keep the joint model."""
        self._unsent = None
