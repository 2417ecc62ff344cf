"""Allows only one daemon per data directory, by a file lock that ends with the process.

A daemon's lock is exclusive. Commands that read the directory while no daemon runs are *readers*,
and take a shared lock. A daemon that starts meanwhile waits for them.
"""

from __future__ import annotations

import errno
import logging
import os
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from gossipd.system import locks, shell
from gossipd.system.files import check_writable, open_no_link
from gossipd.system.private import make_private_folder, open_private

log = logging.getLogger("gossipd")

READERS_S = 60.0  # how long a daemon waits for readers; less than systemd waits for a start
POLL_S = 0.1


class AlreadyRunning(Exception):
    """Another daemon holds the data directory."""


class Unusable(Exception):
    """The data directory cannot be written or locked; the message says why and what to do."""


@contextmanager
def locked(data_dir: Path) -> Iterator[None]:
    """Hold the daemon's exclusive lock on `data_dir` during the block, and create the directory if
    it is missing.

    Raises AlreadyRunning, with the holder's process id, or Unusable.
    """
    with ExitStack() as stack:
        try:
            make_private_folder(data_dir)
            # Check this separately: the lock file may be writable where the directory is not.
            check_writable(data_dir)
            descriptor = open_private(data_dir / "lock", os.O_RDWR | os.O_CREAT)
            stack.callback(os.close, descriptor)
            _lock_after_readers(stack, descriptor, data_dir)
            os.ftruncate(descriptor, 0)
            os.write(descriptor, f"{os.getpid()}\n".encode())
        except BlockingIOError:
            raise AlreadyRunning(
                f"{data_dir} is in use by another gossipd (process {_holder(descriptor)});"
                " stop it with 'gossipctl stop', or start this one with another --data-dir"
            ) from None
        except OSError as error:
            reason = error.strerror or error
            message = f"the data directory {data_dir} cannot be used: {reason}; {_advice(error)}"
            raise Unusable(message) from error
        yield


@contextmanager
def reading(data_dir: Path) -> Iterator[None]:
    """Hold a reader's shared lock during the block, so that no daemon starts. The directory must
    exist. Raises AlreadyRunning, OSError.
    """
    with ExitStack() as stack:
        if (descriptor := _open_to_read(data_dir)) is not None:
            stack.callback(os.close, descriptor)
            try:
                stack.enter_context(locks.locked(descriptor, shared=True, wait=False))
            except BlockingIOError:
                message = f"{data_dir} is in use by gossipd (process {_holder(descriptor)})"
                raise AlreadyRunning(message) from None
        yield


def _open_to_read(data_dir: Path) -> int | None:
    """Open the lock file, and create it if it is missing, as in a restored directory.

    Returns None if it cannot be created, as on a read-only disk. No daemon could start there, so no
    lock is needed. Raises OSError.
    """
    path = data_dir / "lock"
    with suppress(FileNotFoundError):
        return open_private(path, os.O_RDONLY)
    try:
        return open_no_link(path, os.O_RDONLY | os.O_CREAT)
    except OSError:
        return None


def _lock_after_readers(stack: ExitStack, descriptor: int, data_dir: Path) -> None:
    """Take the exclusive lock, and wait for readers if necessary.

    Raises BlockingIOError if a daemon has the lock, and AlreadyRunning if readers take too long.
    """
    deadline = time.monotonic() + READERS_S
    has_warned = False
    while True:
        with suppress(BlockingIOError):
            stack.enter_context(locks.locked(descriptor, wait=False))
            return
        # Find out who has the lock: a shared lock fails beside a daemon, but not beside readers.
        with locks.locked(descriptor, shared=True, wait=False):
            pass
        if time.monotonic() >= deadline:
            raise AlreadyRunning(f"gossipctl still reads {data_dir}; try again when it has ended")
        if not has_warned:
            log.warning("gossipctl reads %s; waiting until it has ended", data_dir)
            has_warned = True
        time.sleep(POLL_S)


def _holder(descriptor: int) -> str:
    """Return the process id that is written in the lock file."""
    return os.read(descriptor, 32).decode(errors="replace").strip() or "unknown"


def _advice(error: OSError) -> str:
    match error.errno:
        # This happens on network drives and shared folders.
        case errno.ENOLCK | errno.ENOSYS | errno.EOPNOTSUPP:
            return (
                "its file system has no locks, which the database needs as well: name a folder on a"
                " disk of this machine with --data-dir"
            )
        case errno.EIO:
            command = shell.command("show disk errors")
            return (
                f"the disk may be failing: look for its errors with '{command}', and go on from a"
                " backup on another disk: gossipd restore FILE --data-dir ANOTHER"
            )
        case errno.EACCES | errno.EPERM:
            return "start gossipd as the user who owns it, or name another folder with --data-dir"
        case errno.ENOSPC | errno.EDQUOT:
            return "free some space there, or name a folder on another disk with --data-dir"
        case _:
            return "name another folder with --data-dir"
