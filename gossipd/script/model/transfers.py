"""Copies flat tensors between the CPU and a device, beside the script's steps.

Rules kept here:
- a copy goes through page-locked memory, so the CPU does not wait for the steps that it has queued;
- a download has a stream of its own, so later steps do not wait for it. They need an upload, which
  therefore takes their stream. Another one would reserve memory that the steps cannot reuse;
- the device never reads or writes the segments, which the learner may change at any time;
- a device without streams, such as Apple's GPU, copies at once.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import torch
    from torch import Tensor

# A larger tensor gets no page-locked memory, because torch would keep that for ever.
MAX_LOCKED_VALUES = 1 << 25


def host_memory(size: int, dtype: Any, device: torch.device) -> Tensor:
    """Allocate CPU memory for a copy to or from `device`."""
    import torch

    if _has_streams(device) and size <= MAX_LOCKED_VALUES:
        with contextlib.suppress(RuntimeError):  # the system may limit it
            return torch.empty(size, dtype=dtype, device="cpu", pin_memory=True)
    return torch.empty(size, dtype=dtype, device="cpu")


def upload(host: Tensor, device: torch.device) -> Tensor:
    """Begin to copy a tensor from `host_memory` to the device, where later kernels wait for it. The
    caller must not change `host` again."""
    return host.to(device, non_blocking=_has_streams(device))


def download(flat: Tensor) -> Callable[[], Tensor]:
    """Begin to copy a tensor to the CPU, as the kernels so far leave it. The result waits for the
    copy in any thread, and returns it. Until then, the caller must not change `flat`."""
    device = flat.device
    if not _has_streams(device):
        copy = flat.cpu()
        return lambda: copy
    host = host_memory(flat.numel(), flat.dtype, device)
    backend = _backend(device)
    stream = _download_stream(device)
    stream.wait_stream(backend.current_stream(device))
    with backend.device(device), backend.stream(stream):
        host.copy_(flat, non_blocking=True)
    flat.record_stream(stream)
    copied = stream.record_event()

    def wait() -> Tensor:
        with backend.device(device):  # a new thread would otherwise open the first GPU
            copied.synchronize()
        return host

    return wait


def _backend(device: torch.device) -> Any:
    """Return the device's module, such as `torch.cuda`; None if it has none."""
    import torch

    return getattr(torch, device.type, None)


def _has_streams(device: torch.device) -> bool:
    return device.type != "cpu" and hasattr(_backend(device), "Stream")


@functools.cache
def _download_stream(device: torch.device) -> Any:
    return _backend(device).Stream(device)
