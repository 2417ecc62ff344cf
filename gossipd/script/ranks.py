"""Several processes that train one model together (torch.distributed), as one peer.

Rules kept here:
- the first process has the connection to the learner. What it receives, it shares with the others,
  so that all of them do the same collective operations in the same order;
- messages use a gloo group of their own without a time limit, because a peer may wait for hours;
- tensors of DDP are equal in all processes, tensors of FSDP2 (DTensor) are distributed. FSDP1
  gives flat shards without the names of their tensors, so it is refused.
"""

from __future__ import annotations

import datetime
import math
import sys
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, TypeVar

from gossipd.script.protocol import NotRunning, Refused

if TYPE_CHECKING:
    import torch

T = TypeVar("T")
FOREVER = datetime.timedelta(days=365)


class Ranks:
    """One process that trains alone."""

    is_first = True
    count = 1

    def share(self, message: Any) -> Any:
        """Broadcast the first process's message. All processes call this, as all methods here."""
        return message

    def all(self, is_true: bool) -> bool:
        """Whether something is true in all processes."""
        return is_true

    def largest(self, values: list[float]) -> list[float]:
        """Return the largest of each value over all processes. NaN counts as infinite."""
        return [math.inf if math.isnan(value) else value for value in values]

    def check(self, tensors: Iterable[torch.Tensor]) -> None:
        """Raise Refused if `whole` and `spread` cannot work with a model's tensors."""

    def whole(self, tensor: torch.Tensor) -> torch.Tensor:
        """Return the complete tensor, which is gathered if it is sharded."""
        return tensor.detach()

    def mean(self, total: torch.Tensor, count: int) -> torch.Tensor:
        """Average over all processes. Each has summed `count` tensors in its `total`. Returns zeros
        if there are none."""
        return total / max(1, count)

    def spread(self, value: torch.Tensor | None, like: torch.Tensor) -> torch.Tensor:
        """Broadcast the first process's `value`, with the device and the sharding of `like`."""
        assert value is not None
        return value.to(like.device)


class DistributedRanks(Ranks):
    """One of several processes."""

    def __init__(self) -> None:
        from torch import distributed

        self._distributed = distributed
        self._group = distributed.new_group(backend="gloo", timeout=FOREVER)
        self.is_first = distributed.get_rank() == 0
        self.count = distributed.get_world_size()

    def share(self, message: Any) -> Any:
        shared = [message]
        self._distributed.broadcast_object_list(shared, src=0, group=self._group)
        return shared[0]

    def all(self, is_true: bool) -> bool:
        answers = [is_true] * self.count
        self._distributed.all_gather_object(answers, is_true, group=self._group)
        return False not in answers

    def largest(self, values: list[float]) -> list[float]:
        answers = [values] * self.count
        self._distributed.all_gather_object(answers, super().largest(values), group=self._group)
        return [max(column) for column in zip(*answers, strict=True)]

    def check(self, tensors: Iterable[torch.Tensor]) -> None:
        if any(getattr(tensor, "_fsdp_flattened", False) for tensor in tensors):
            raise Refused(
                "FSDP1 gives each process a flat part of the model, which cannot be averaged. Use"
                " FSDP2: fsdp_version=2 for accelerate, or fully_shard instead of"
                " FullyShardedDataParallel"
            )

    def whole(self, tensor: torch.Tensor) -> torch.Tensor:
        from torch.distributed.tensor import DTensor

        complete: torch.Tensor = tensor.full_tensor() if isinstance(tensor, DTensor) else tensor
        return complete.detach()

    def mean(self, total: torch.Tensor, count: int) -> torch.Tensor:
        import torch

        if hasattr(total, "to_local"):
            return self.whole(total) / max(1, count)
        # With ZeRO, only one process steps each weight.
        total_and_count = torch.cat([total.flatten(), total.new_tensor([count])])
        self._distributed.all_reduce(total_and_count)
        return (total_and_count[:-1] / total_and_count[-1].clamp(min=1)).view(total.shape)

    def spread(self, value: torch.Tensor | None, like: torch.Tensor) -> torch.Tensor:
        import torch

        whole: torch.Tensor = torch.empty(like.shape, dtype=torch.float32, device=like.device)
        if value is not None:
            whole.copy_(value)
        from torch.distributed.tensor import DTensor, distribute_tensor

        if isinstance(like, DTensor):
            spread: torch.Tensor = distribute_tensor(whole, like.device_mesh, like.placements)
            return spread
        self._distributed.broadcast(whole, src=0)
        return whole


def in_first_process(ranks: Ranks, work: Callable[[], T]) -> T:
    """Do `work` in the first process. All get its result, or the same NotRunning or Refused."""
    outcome: T | Exception | None = None
    if ranks.is_first:
        try:
            outcome = work()
        except (NotRunning, Refused) as error:
            outcome = error
    shared: T | Exception = ranks.share(outcome)
    if isinstance(shared, Exception):
        raise shared
    return shared


def current_ranks() -> Ranks:
    """The processes that this script was started with (torchrun, accelerate)."""
    torch = sys.modules.get("torch")
    if torch is None or not torch.distributed.is_available():
        return Ranks()
    if not torch.distributed.is_initialized() or torch.distributed.get_world_size() == 1:
        return Ranks()
    return DistributedRanks()
