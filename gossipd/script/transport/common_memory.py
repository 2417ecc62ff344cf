"""Lets all processes of a script map the segments that the first one has got from the learner.

Linux shows a process's descriptors to the other processes of its user. On other systems, or if any
process is on another machine, only the first one has the segments.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from gossipd.script.processes.ranks import Ranks
from gossipd.script.transport.segments import Segments

BOOT_ID = Path("/proc/sys/kernel/random/boot_id")


@dataclass(frozen=True, slots=True)
class _Address:
    """A path to a segment. On another machine or in another container, it leads elsewhere."""

    path: str
    boot_id: str
    device: int
    inode: int
    size_bytes: int

    @classmethod
    def of(cls, path: str) -> _Address:
        """Raises OSError."""
        status = os.stat(path)
        boot_id = BOOT_ID.read_text(encoding="ascii")
        return cls(path, boot_id, status.st_dev, status.st_ino, status.st_size)


def map_in_all(
    ranks: Ranks, segments: Segments | None, descriptors: Mapping[str, int]
) -> Segments | None:
    """Return the segments in each process, or None in all if one cannot map them. All processes
    call this. Only the first has the `segments`, and their `descriptors`."""
    addresses: dict[str, _Address] = {}
    with contextlib.suppress(OSError):
        addresses = {
            name: _Address.of(f"/proc/{os.getpid()}/fd/{descriptor}")
            for name, descriptor in descriptors.items()
        }
    addresses = ranks.share(addresses)
    if segments is None and addresses:
        with contextlib.suppress(OSError):
            segments = _mapped(addresses)
    return segments if ranks.all(segments is not None) else None


def _mapped(addresses: Mapping[str, _Address]) -> Segments | None:
    """Raises OSError."""
    if any(_Address.of(address.path) != address for address in addresses.values()):
        return None
    descriptors = {name: os.open(address.path, os.O_RDWR) for name, address in addresses.items()}
    return Segments.map(descriptors, addresses["model"].size_bytes)
