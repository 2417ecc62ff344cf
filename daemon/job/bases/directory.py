"""The directory in which a peer stores the bases of all its jobs.

Each base has a folder that is named by its digest. A base that no job uses any more is deleted.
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
from daemon.job.bases.pieces import PieceQueue
from gossipd.bases.pin import Base
from gossipd.system import files

# A base that no job has used yet is kept for this many seconds, because the user may have copied it
# here before joining its job.
UNCLAIMED_S = 86_400.0
# The name of a base's folder. Unfinished downloads have the suffix .partial or .hub.
ENTRY = re.compile(r"([0-9a-f]{64})(\.partial|\.hub)?")


class BaseDirectory:
    """The bases that are stored in `folder`, and the bases that are being downloaded."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.piece_queue = PieceQueue()
        self._arrivals: dict[str, Arrival] = {}
        # The digests of the bases that a job has used since the daemon started.
        self._once_used: set[str] = set()

    def arrival(self, base: Base) -> Arrival:
        """Return the `Arrival` of a base that a job needs, and create it at the first call."""
        if (digest := base.digest) not in self._arrivals:
            self._arrivals[digest] = Arrival(base, self.folder)
        return self._arrivals[digest]

    def known(self, digest: str) -> Arrival | None:
        """Return the `Arrival` of a base if one exists, without creating it."""
        return self._arrivals.get(digest)

    def forget(self, digest: str) -> None:
        """Drop the `Arrival` of a base that was deleted from the disk."""
        self._once_used.add(digest)
        self._arrivals.pop(digest, None)

    async def remove_unused(self, used: Collection[str]) -> int:
        """Delete the bases whose digests are not in `used`, except new ones (see UNCLAIMED_S).
        Returns the bytes that were freed.
        """
        self._once_used.update(used, self._arrivals)

        # First only rename the unused folders. There is no await in this loop, so no job can find a
        # base that is half deleted.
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
        # This also finds folders that were renamed before a crash.
        unused = list(self.folder.glob(".unused-*"))
        return sum([await trio.to_thread.run_sync(_delete, path) for path in unused])


def _delete(folder: Path) -> int:
    """Delete a folder. Returns the bytes that were freed, 0 if that failed."""
    size = 0
    with contextlib.suppress(OSError):  # the next call of `remove_unused` tries again
        if folder.is_symlink():  # do not delete the link's target; it belongs to the user
            folder.unlink()
            return 0
        folder_bytes = sum(path.stat().st_size for path in folder.rglob("*") if path.is_file())
        shutil.rmtree(folder)
        size = folder_bytes
    return size
