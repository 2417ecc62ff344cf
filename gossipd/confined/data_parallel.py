"""Lets `nn.DataParallel` use several GPUs in the sandbox. A Trainer takes it if it sees two.

PyTorch would call NCCL, which opens TCP sockets even within one process. The sandbox cannot allow
these without opening the network. So tensors go from GPU to GPU as plain copies, as in a PyTorch
that was built without NCCL.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from gossipd.trial.after_import import after_import

if TYPE_CHECKING:
    import torch


def adapt() -> None:
    """Adapt PyTorch's functions once it is imported."""
    after_import("torch.nn.parallel.comm", _copy_without_nccl)


def _copy_without_nccl(comm: Any) -> None:
    comm.nccl.is_available = lambda tensors: False  # `comm.reduce_add` then adds copies
    comm.broadcast_coalesced = _broadcast  # this one chooses NCCL in C++


def _broadcast(
    tensors: Sequence[torch.Tensor],
    devices: Sequence[torch.device | str | int],
    buffer_size: int = 0,
) -> list[list[torch.Tensor]]:
    """Return the tensors for each device, like `torch.cuda.comm.broadcast_coalesced`. They are on
    the first device already. As there, a complex tensor is returned as pairs of real numbers."""
    import torch

    originals = [torch.view_as_real(one) if one.is_complex() else one for one in tensors]

    def copied(tensor: torch.Tensor, device: torch.device | str | int) -> torch.Tensor:
        place = torch.device(tensor.device.type, device) if isinstance(device, int) else device
        return tensor.detach().to(place, copy=True)

    return [originals, *([copied(one, device) for one in originals] for device in devices[1:])]
