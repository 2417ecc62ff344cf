"""Manages the directory in which a peer stores bases (pretrained models). All its jobs share it.

Each base has a folder that is named by its digest. A base that no job uses is deleted.
"""

from __future__ import annotations

import contextlib
import re
import shutil
import time
from collections.abc import Collection
from pathlib import Path

import trio

from daemon.job.bases.arrival import Arrival
from daemon.job.bases.pieces import Turns
from gossipd.bases.pin import Base
from gossipd.system import files

# A base that no job has used yet stays so long: its owner may have copied it here before joining.
UNCLAIMED_S = 86_400.0
ENTRY = re.compile(r"([0-9a-f]{64})(\.partial|\.hub)?")


class BaseDirectory:
    """The bases in `folder`, and those on their way there."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.turns = Turns()
        self._arrivals: dict[str, Arrival] = {}
        self._once_used: set[str] = set()

    def arrival(self, base: Base) -> Arrival:
        """The state of a base that a job needs."""
        if (digest := base.digest) not in self._arrivals:
            self._arrivals[digest] = Arrival(base, self.folder)
        return self._arrivals[digest]

    def known(self, digest: str) -> Arrival | None:
        """Return the download of a base, or None if no job has needed it since the daemon
        started."""
        return self._arrivals.get(digest)

    def forget(self, digest: str) -> None:
        """A base is no longer on the disk."""
        self._once_used.add(digest)
        self._arrivals.pop(digest, None)

    async def remove_unused(self, used: Collection[str]) -> int:
        """Delete all bases but those with the `used` digests; returns the bytes that were freed."""
        self._once_used.update(used, self._arrivals)

        # No await in this loop, so that no job finds a base that is half deleted.
        for path in sorted(self.folder.glob("*")):
            if (match := ENTRY.fullmatch(path.name)) is None:
                continue
            digest = match[1]
            if digest in used:
                continue
            with contextlib.suppress(OSError):
                if digest in self._once_used or path.stat().st_ctime < time.time() - UNCLAIMED_S:
                    files.replace(path, path.with_name(f".unused-{path.name}"))
                    self.forget(digest)
        unused = list(self.folder.glob(".unused-*"))  # also after a crash
        return sum([await trio.to_thread.run_sync(_delete, path) for path in unused])


def _delete(folder: Path) -> int:
    """Delete a folder. Returns the bytes that were freed, 0 if that failed."""
    size = 0
    with contextlib.suppress(OSError):  # it is tried again the next time
        if folder.is_symlink():  # what it leads to is the owner's
            folder.unlink()
            return 0
        folder_bytes = sum(path.stat().st_size for path in folder.rglob("*") if path.is_file())
        shutil.rmtree(folder)
        size = folder_bytes
    return size
