"""Decides whether `scaffold` can correct a script's gradients.

That needs an optimizer that runs hooks, and more memory than plain averaging (`dpsgd`). The script
reports the result when it attaches.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from gossipd.script.hooks.optimizers import Optimizers
from gossipd.script.hooks.step_hooks import runs_hooks
from gossipd.script.model.buckets import COPY_VALUES, DEVICE_PIECE_VALUES
from gossipd.script.model.tensors import local_shard
from gossipd.system.machine import free_memory_bytes, usable_memory_bytes

if TYPE_CHECKING:
    from torch import Tensor

# All bytes that the daemon, the learner and the segments need for each trained value with SCAFFOLD
# (docs/measurements/speed.md). The job and its plan are not known yet, so this is for whole models.
# Streaming needs less.
HOST_BYTES = 34
# In the script's process: for the sum of the gradients, for the correction, and at most during one
# step for the lookahead and a copy of the weights.
SCRIPT_BYTES = 12
# Temporary tensors need so many bytes for each value of the largest bucket, and of one lookahead.
BUCKET_BYTES = 10
PIECE_BYTES = 12
# SCAFFOLD may take this fraction of a GPU's total memory, and this fraction of the memory that is
# free there before the first step. Both are guesses: training needs the rest.
MAX_GPU_FRACTION = 0.25
MAX_FREE_GPU_FRACTION = 0.5
# The same for the machine's free memory. The rest is for an overlap, and for the script's data.
MAX_FREE_HOST_FRACTION = 0.75

# By device: the bytes that an earlier check has accepted. When the script attaches again, these
# bytes may be in use already, so they are not checked again.
_granted_bytes: dict[Any, int] = {}


def why_not_corrected(
    optimizers: Optimizers | None, parameters: Sequence[Tensor], *, processes: int = 1
) -> str:
    """Say why a script's gradients cannot be corrected, or return ''."""
    if optimizers is None:
        return "attach was given no optimizer"
    for optimizer in optimizers.all:
        name = type(optimizer).__name__
        if searches_line(optimizer):
            return f"{name} needs gradients that belong to its loss"
        if not runs_hooks(optimizer):
            return f"{name} runs no hooks before its step"
    return _why_too_little_memory(parameters, processes)


def searches_line(optimizer: Any) -> bool:
    """Whether the optimizer compares losses along a direction, as LBFGS does."""
    return any("line_search_fn" in group for group in optimizer.param_groups)


def script_bytes(sizes: Sequence[int]) -> int:
    """Return the most memory that the correction of tensors of these sizes takes on a device."""
    bucket = max(min(sum(sizes), DEVICE_PIECE_VALUES), *sizes)
    piece = min(sum(sizes), COPY_VALUES)
    return SCRIPT_BYTES * sum(sizes) + BUCKET_BYTES * bucket + PIECE_BYTES * piece


def _why_too_little_memory(parameters: Sequence[Tensor], processes: int) -> str:
    """Say why SCAFFOLD's memory does not fit on some device, or return ''."""
    import torch

    values = sum(weight.numel() for weight in parameters)
    needed = {torch.device("cpu"): HOST_BYTES * values}
    sizes_by_device: dict[Any, list[int]] = {}
    for weight in map(local_shard, parameters):
        # A single process on the CPU needs SCRIPT_BYTES only if the job has an overlap. That is not
        # known yet, so they are not counted. The limits leave room for them.
        if weight.is_cpu and processes == 1:
            continue
        device = weight.device if weight.is_cuda else torch.device("cpu")
        sizes_by_device.setdefault(device, []).append(weight.numel())
    for device, sizes in sizes_by_device.items():
        needed[device] = needed.get(device, 0) + script_bytes(sizes)
    for device, size in needed.items():
        if size <= _granted_bytes.get(device, 0):
            continue
        if device.type == "cuda":
            place = "GPU"
            free, total = torch.cuda.mem_get_info(device)
            # Memory that torch has reserved but does not use is available too.
            free += torch.cuda.memory_reserved(device) - torch.cuda.memory_allocated(device)
            limit = min(MAX_GPU_FRACTION * total, MAX_FREE_GPU_FRACTION * free)
        else:
            place = "machine"
            free = free_memory_bytes()
            total = usable_memory_bytes()
            limit = MAX_FREE_HOST_FRACTION * min(free, total)
        if size > limit:
            return (
                f"there is too little memory: it would take {size / 1e9:.1f} of this {place}'s"
                f" {total / 1e9:.0f} GB, of which {free / 1e9:.1f} are free"
            )
        _granted_bytes[device] = size
    return ""
