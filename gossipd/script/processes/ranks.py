"""Lets several processes that train one model together (torch.distributed) act as one peer.

Rules kept here:
- the first process broadcasts each message of the learner, so that all processes do the same
  collective operations in the same order;
- these broadcasts use gossipd's own gloo process group with a timeout of a year, because a peer may
  wait for hours. Tensors on the CPU use it too, because NCCL accepts no CPU tensors. All `Peer`
  objects of a process share it, and it ends with the script's default process group, or at exit;
- messages are pickled here, because PyTorch's collectives for objects need numpy, which a script
  may lack. They pass only between the script's own processes;
- to load a whole model, every process receives each whole tensor, and cuts out its own shard
  (`sharded_like`). The first process could not scatter the shards: with tensor parallelism, it may
  be outside the tensor's device mesh. For fragments, see `gossipd.script.model.shares`;
- tensors of DDP are equal in all processes, and tensors of FSDP2 (DTensor) are sharded. FSDP1 gives
  flat shards without the names of their tensors, so it is refused.
"""

from __future__ import annotations

import contextlib
import datetime
import inspect
import itertools
import math
import os
import pickle
import sys
import weakref
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, TypeVar, cast

from gossipd.script.protocol import NotRunning, Refused
from gossipd.script.subclasses import is_wrapper, plain
from gossipd.script.terminal import is_first_process

if TYPE_CHECKING:
    import torch

T = TypeVar("T")
FOREVER = datetime.timedelta(days=365)
SPLIT_MODEL = (
    "this script's processes have different parts of the model, as in pipeline parallelism: {} is"
    " not in all of them with the same shape, so they cannot all get the joint weights. Attach the"
    " whole model in each process, with DDP, FSDP2 or DTensor's tensor parallelism"
)

# gossipd's process group, by the script's default group. Both references are weak, so that
# `destroy_process_group` frees the groups. Until then, torch keeps them alive.
_groups: weakref.WeakKeyDictionary[Any, weakref.ref[Any]] = weakref.WeakKeyDictionary()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_groups.clear)  # a child lacks their threads


def end_groups() -> None:
    """End gossipd's process groups, and so their threads. A thread that frees its last tensors
    while Python shuts down would abort the process."""
    for reference in list(_groups.values()):
        if (group := reference()) is not None:
            with contextlib.suppress(ValueError):  # the script has ended all groups
                sys.modules["torch"].distributed.destroy_process_group(group)
    _groups.clear()


class Ranks:
    """The collective operations that gossipd needs. All processes must call each of them. This base
    class is for a single process."""

    is_first = True
    count = 1
    number = 0  # of this process, from 0

    def share(self, message: Any) -> Any:
        """Return the first process's message."""
        return message

    def collected(self, answer: T) -> list[T]:
        """Return the answers of all processes, in their order."""
        return [answer]

    def all(self, is_true: bool) -> bool:
        """Whether something is true in all processes."""
        return False not in self.collected(is_true)

    def largest(self, values: list[float]) -> list[float]:
        """Return the largest of each value over all processes. NaN counts as infinite."""
        return [math.inf if math.isnan(value) else value for value in values]

    def check(self, tensors: Iterable[torch.Tensor]) -> None:
        """Raise Refused if the tensors are FSDP1's flat shards."""

    def check_same_model(
        self, shapes: Sequence[tuple[str, tuple[int, ...]]], tensors: Sequence[torch.Tensor]
    ) -> None:
        """Raise Refused in all processes unless each has every exchanged tensor, whole or as a
        shard. `shapes` has the name and the whole shape of each of the `tensors`.
        """

    def gathered(self, tensor: torch.Tensor) -> torch.Tensor:
        """Return the complete tensor. A DTensor is gathered, which even a single process needs."""
        complete: Any = tensor.detach()
        if (mesh := _mesh_of(tensor)) is not None:
            # The shard may be a *wrapper*: a subclass that keeps its values in other tensors, such
            # as a quantized weight. That may not support collective operations, so rebuild the
            # DTensor from a plain copy of the shard.
            if is_wrapper(shard := complete.to_local()):
                complete = type(complete).from_local(
                    plain(shard),
                    mesh,
                    complete.placements,
                    shape=tensor.shape,
                    stride=tensor.stride(),
                )
            # FSDP2 may have offloaded the shards to the CPU, where the mesh cannot send them.
            complete = complete.to(mesh.device_type).full_tensor()
        return cast("torch.Tensor", complete)

    def whole(self, tensor: torch.Tensor) -> torch.Tensor:
        """Like `gathered`, but a subclass becomes a plain tensor. The result may be a copy or share
        the tensor's memory, so do not write to it.
        """
        return plain(self.gathered(tensor))

    def add_up(self, values: torch.Tensor) -> None:
        """Replace `values` by their sum over all processes."""

    def broadcast(self, values: torch.Tensor) -> None:
        """Replace `values` by those of the first process."""

    def concatenated(self, values: torch.Tensor) -> torch.Tensor:
        """Return the flat `values` of all processes, which have the same length, in their order."""
        return values


class DistributedRanks(Ranks):
    """One of several processes."""

    def __init__(self) -> None:
        from torch import distributed

        self._distributed = distributed
        world = distributed.group.WORLD
        if world not in _groups:
            _groups[world] = weakref.ref(distributed.new_group(backend="gloo", timeout=FOREVER))
        self._group_reference = _groups[world]
        self.is_first = is_first_process()
        self.count = distributed.get_world_size()
        self.number = distributed.get_rank()

    @property
    def _group(self) -> Any:
        """gossipd's process group. A strong reference would keep its threads after its end.

        After `end_groups` it is None, so torch uses the default group. A new group would wait for
        processes that are gone.
        """
        return self._group_reference()

    def share(self, message: Any) -> Any:
        data = pickle.dumps(message) if self.is_first else b""
        size = _size_of(data)
        self.broadcast(size)
        buffer, values = _padded(data, int(size))
        self.broadcast(values)
        return message if self.is_first else pickle.loads(buffer)

    def largest(self, values: list[float]) -> list[float]:
        answers = self.collected(super().largest(values))
        return [max(column) for column in zip(*answers, strict=True)]

    def check(self, tensors: Iterable[torch.Tensor]) -> None:
        if any(getattr(tensor, "_fsdp_flattened", False) for tensor in tensors):
            raise Refused(
                "FSDP1 gives each process a flat part of the model, which cannot be averaged. Use"
                " FSDP2: fsdp_version=2 for accelerate, or fully_shard instead of"
                " FullyShardedDataParallel"
            )

    def check_same_model(
        self, shapes: Sequence[tuple[str, tuple[int, ...]]], tensors: Sequence[torch.Tensor]
    ) -> None:
        # The names at which this process's list differs from the first process's. Where one list is
        # shorter, its entry is None.
        differing = [
            (own or first)[0]
            for own, first in itertools.zip_longest(shapes, self.share(shapes))
            if own != first
        ]
        # Add the DTensors whose mesh leaves this process out. `tensors` is empty if the script
        # trains arrays of another framework.
        for (name, _), tensor in zip(shapes, tensors, strict=False):
            if (mesh := _mesh_of(tensor)) is not None and mesh.get_coordinate() is None:
                differing.append(name)
        # Each process contributes its first difference, so that all raise the same error.
        for names in self.collected(differing[:1]):
            if names:
                raise Refused(SPLIT_MODEL.format(names[0]))

    def add_up(self, values: torch.Tensor) -> None:
        self._distributed.all_reduce(values, group=self._group_for(values))

    def broadcast(self, values: torch.Tensor) -> None:
        self._distributed.broadcast(values, src=0, group=self._group_for(values))

    def concatenated(self, values: torch.Tensor) -> torch.Tensor:
        parts = values.new_empty(self.count, len(values))
        self._distributed.all_gather(list(parts), values, group=self._group_for(values))
        return parts.view(-1)

    def collected(self, answer: T) -> list[T]:
        data = pickle.dumps(answer)
        size = _size_of(data)
        self._distributed.all_reduce(size, self._distributed.ReduceOp.MAX, group=self._group)
        _, own = _padded(data, int(size))
        answers = [_padded(b"", int(size)) for _ in range(self.count)]
        self._distributed.all_gather([values for _, values in answers], own, group=self._group)
        return [pickle.loads(buffer) for buffer, _ in answers]  # pickle ignores the padding

    def _group_for(self, tensor: torch.Tensor) -> Any:
        """Return gossipd's gloo group for a CPU tensor, and else None: the default group."""
        return self._group if tensor.is_cpu else None


def _size_of(data: bytes) -> torch.Tensor:
    import torch

    return torch.tensor([len(data)], device="cpu")


def _padded(data: bytes, size: int) -> tuple[bytearray, torch.Tensor]:
    """Return `data` with zeros up to `size`, and a uint8 tensor on the same memory."""
    import torch

    buffer = bytearray(data.ljust(size, b"\0"))
    return buffer, torch.frombuffer(buffer, dtype=torch.uint8)


def _mesh_of(tensor: torch.Tensor) -> Any:
    """Return a DTensor's device mesh; None for any other tensor."""
    return getattr(tensor, "device_mesh", None) if hasattr(tensor, "to_local") else None


def sharded_like(like: Any, whole: torch.Tensor) -> torch.Tensor:
    """If `like` is a DTensor, shard `whole` in the same way. It must be equal in all processes."""
    if (mesh := _mesh_of(like)) is None:
        return whole
    from torch.distributed.tensor import distribute_tensor

    # With `src_data_rank=None`, each process cuts out its own shard and nothing is sent. PyTorch
    # 2.6 lacks this option, and sends the shards once more.
    can_stay_local = "src_data_rank" in inspect.signature(distribute_tensor).parameters
    options = {"src_data_rank": None} if can_stay_local else {}
    return distribute_tensor(whole, mesh, like.placements, **options).to(like.device)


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
