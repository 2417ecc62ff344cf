"""Keeps a running daemon from loading the modules of another release.

A daemon imports parts of itself only when it needs them. If the user has installed another release
meanwhile, those parts would not fit the rest. So until it is restarted, the daemon goes on with
what it has loaded, takes no new job, and refuses calls that need more.
"""

from __future__ import annotations

import os
import sys

from gossipd.launch import PACKAGES

UPGRADED = "gossipd was installed anew while this daemon was running; restart the daemon"


class Upgraded(ImportError):
    """A module of gossipd is not imported, because the installation has changed."""


def _stamp() -> int | None:
    """Return the modification time of this file. An installer writes all files again, so it changes
    with each installation.

    The inode would not do: on some network file systems it changes although the file does not.
    """
    try:
        return os.stat(__file__).st_mtime_ns
    except OSError:
        return None


_STAMP_AT_START = _stamp()


def was_upgraded() -> bool:
    """Whether gossipd's files were replaced since this process has started."""
    return _stamp() != _STAMP_AT_START


class _Guard:
    """An import hook that finds no module itself, and can only refuse one."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        if name.partition(".")[0] in (*PACKAGES, "gossipd") and was_upgraded():
            raise Upgraded(UPGRADED)


_GUARD = _Guard()


def guard_imports() -> None:
    """Make imports of gossipd's modules raise Upgraded once the installation has changed."""
    if _GUARD not in sys.meta_path:
        sys.meta_path.insert(0, _GUARD)
