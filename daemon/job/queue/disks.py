"""Finds a full disk, for which the queue waits."""

from __future__ import annotations

import os
import shutil
import tempfile
from pathlib import Path

from daemon.job.processes.process_log import MAX_LOG_BYTES
from daemon.storage.database import WAL_BYTES
from gossipd.system.files import is_disk_full

# What any run may need, whatever its model: the database's log, and the script's.
MIN_FREE_BYTES = WAL_BYTES + MAX_LOG_BYTES
PROBE_BYTES = 1 << 16


def why_no_room(data_dir: Path, script_folder: Path) -> str:
    """Name the first full disk among those to which a script writes, or return ''. This blocks."""
    # `tempfile.gettempdir` would pass over a full folder, which a script's libraries may not do.
    temporary = Path(os.environ.get("TMPDIR") or os.environ.get("TEMP") or "/tmp")
    for folder in (data_dir.absolute(), script_folder, temporary):
        if _is_full(folder):
            return f"the disk of {folder} is full; the queue goes on once you make room there"
    return ""


def _is_full(folder: Path) -> bool:
    """A folder that cannot be written for another reason is not full: waiting would not help."""
    try:
        # Only a write shows a used-up quota, or a lack of inodes.
        with tempfile.TemporaryFile(dir=folder) as probe:
            probe.write(os.urandom(PROBE_BYTES))
        usage = shutil.disk_usage(folder)
    except OSError as error:
        return is_disk_full(error)
    return usage.free < MIN_FREE_BYTES <= usage.total  # some network drives report no size
