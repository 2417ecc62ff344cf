"""The first steps of a daemon or a relay: allow many files, lock the directory, open the store."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from daemon.migration import DirectoryTooNew, open_store
from daemon.storage.lock import Unusable, locked
from daemon.storage.permissions import close_to_others
from daemon.storage.store import Store
from gossipd.system.machine import allow_open_files

MANY_FILES = 65_536
# At each start, a peer's incarnation rises by a random step up to this size. So two daemons with
# copies of one data directory almost always get different incarnations, and notice each other.
MAX_INCARNATION_STEP = 100


class StartFailed(Exception):
    """The daemon cannot start; the message says why and what to do."""


def allow_many_files() -> None:
    """Raise this process's limit of open files, as far as the system allows.

    Each neighbour needs about six file descriptors, for its connections and for the shared memory
    of its models.
    """
    allow_open_files(MANY_FILES)


@contextmanager
def own_directory(data_dir: Path) -> Iterator[None]:
    """Lock the data directory during the block, and make it inaccessible to other users. Raises
    AlreadyRunning, StartFailed.
    """
    try:
        with locked(data_dir):
            close_to_others(data_dir)
            yield
    except Unusable as error:
        raise StartFailed(str(error)) from error


def open_own_store(data_dir: Path) -> Store:
    """Open the store of a data directory that this process has locked. Raises StartFailed."""
    try:
        return open_store(data_dir)
    except DirectoryTooNew as error:
        raise StartFailed(str(error)) from error
    except Exception as error:
        raise StartFailed(f"cannot open {data_dir / 'state.db'}: {error}") from error
