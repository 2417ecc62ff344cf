"""Follows the host's memory in a script whose weights are on the simulated GPU. Needs glibc.

That device keeps its tensors in the process's heap, so the system's figures cannot tell the two
apart. After each operation of torch, this takes what `malloc` has handed out, less what the device
holds. Only the peak counts, because torch keeps the page-locked memory of a real GPU for reuse.
"""

from __future__ import annotations

import ctypes
from pathlib import Path
from typing import Any

from torch.utils._python_dispatch import TorchDispatchMode

# The heap keeps its pages, as a GPU's allocator does. Otherwise each kernel would fault on its own.
ENVIRONMENT = ("MALLOC_MMAP_MAX_=0", f"MALLOC_TRIM_THRESHOLD_={1 << 40}")
MIN_GROWTH_BYTES = 100_000  # for writing the file again


class _HeapInfo(ctypes.Structure):
    """glibc's `struct mallinfo2`."""

    _fields_ = tuple(
        (name, ctypes.c_size_t)
        for name in (
            *("arena", "ordblks", "smblks", "hblks", "hblkhd"),
            *("usmblks", "fsmblks", "uordblks", "fordblks", "keepcost"),
        )
    )


class HostPeak(TorchDispatchMode):
    """Keeps the most bytes that the host has had beyond those at the beginning in a `file`."""

    def __init__(self, card: Any, file: Path) -> None:
        """`card` is the device's."""
        super().__init__()  # type: ignore[no-untyped-call]
        self._card = card
        self._file = file
        self._heap_info = ctypes.CDLL(None).mallinfo2
        self._heap_info.restype = _HeapInfo
        self._own_bytes = self._host_bytes()
        self._peak_bytes = 0
        file.write_text("0")

    def __torch_dispatch__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        result = func(*args, **(kwargs or {}))
        if not func.is_view:
            added_bytes = self._host_bytes() - self._own_bytes
            if added_bytes > self._peak_bytes + MIN_GROWTH_BYTES:
                self._peak_bytes = added_bytes
                self._file.write_text(str(added_bytes))
        return result

    def _host_bytes(self) -> int:
        heap = self._heap_info()
        return int(heap.uordblks + heap.hblkhd - self._card.used_bytes)
