"""Stops the daemon of `gossipd run` when its launcher has ended.

The launcher and its daemon each hold a lock in the data directory. The operating system frees a
lock however its process ends. So the daemon waits for the launcher's lock, and saves and stops as
soon as it gets it. The locks also tell the next launcher whether it can use a running daemon, or
must wait for the end of an *orphan*, a daemon whose launcher was killed.

A process tests a lock by taking it for a moment, in a mode that conflicts with the holder's:
- the launcher's lock is exclusive, so there is only one launcher. Tests and waits use the shared
  mode, so that one does not mistake another for a launcher;
- the daemon's lock is shared, so tests use the exclusive mode.
"""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Iterator
from pathlib import Path

from daemon.config.settings import LAUNCHER_LOCK
from gossipd.client import Target
from gossipd.starting import ask_to_stop
from gossipd.system import locks
from gossipd.system.private import make_private_folder, open_private
from gossipd.system.signals import stop_this_process

DAEMON_LOCK = "run.daemon.lock"


@contextlib.contextmanager
def as_launcher(data_dir: Path) -> Iterator[None]:
    """Hold the launcher's lock during the block. Raises BlockingIOError if another launcher or its
    daemon uses the directory, and OSError.
    """
    make_private_folder(data_dir)
    if _is_locked(data_dir / DAEMON_LOCK, shared=False):
        raise BlockingIOError
    with _locked(data_dir / LAUNCHER_LOCK, shared=False, wait=False):
        yield


@contextlib.contextmanager
def as_daemon(data_dir: Path, target: Target) -> Iterator[None]:
    """Hold the daemon's lock during the block, and stop the daemon in this process when its
    launcher has ended. Raises OSError.
    """

    def stop_after_launcher() -> None:
        with _locked(data_dir / LAUNCHER_LOCK, shared=True, wait=True):
            pass  # the lock was free, so the launcher has ended
        if not ask_to_stop(os.getpid(), target):
            stop_this_process()

    with _locked(data_dir / DAEMON_LOCK, shared=True, wait=True):
        threading.Thread(target=stop_after_launcher, daemon=True).start()
        yield


def has_orphan(data_dir: Path) -> bool:
    """Check whether the daemon of a killed launcher still runs. Raises OSError."""
    has_daemon = _is_locked(data_dir / DAEMON_LOCK, shared=False)
    return has_daemon and not _is_locked(data_dir / LAUNCHER_LOCK, shared=True)


def _is_locked(path: Path, *, shared: bool) -> bool:
    """Whether another process's lock keeps this one from taking a lock of this kind."""
    if not path.exists():
        return False
    try:
        with _locked(path, shared=shared, wait=False):
            return False
    except BlockingIOError:
        return True


@contextlib.contextmanager
def _locked(path: Path, *, shared: bool, wait: bool) -> Iterator[None]:
    descriptor = open_private(path, os.O_RDWR | os.O_CREAT)
    try:
        with locks.locked(descriptor, shared=shared, wait=wait):
            yield
    finally:
        os.close(descriptor)
