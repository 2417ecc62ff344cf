"""Close the data directory to the other users of this machine.

Only the directory's own mode changes. That covers all files in it, of any owner, and
disables the entries of a POSIX access control list too.

A directory that cannot be closed is still used, with a warning: a container's volume often belongs
to root, and no other user can reach it.
"""

from __future__ import annotations

import contextlib
import logging
import os
import shlex
import stat
from pathlib import Path

from gossipd.messages import ASK_OPERATOR, NO_MESSAGE, Message, Remedy

log = logging.getLogger("gossipd")

OF_OTHERS = stat.S_IRWXG | stat.S_IRWXO


def close_to_others(data_dir: Path) -> None:
    """Take all rights from the group and from other users, or warn. Raises OSError."""
    status = data_dir.stat()
    if not status.st_mode & OF_OTHERS:
        return
    if not _is_for_all_users(status):
        with contextlib.suppress(OSError):  # checked below: some file systems ignore it silently
            data_dir.chmod(stat.S_IMODE(status.st_mode) & ~OF_OTHERS)
    if problem := why_open(data_dir):
        log.warning("%s", problem)
    else:
        log.info("%s was open to other users, and is closed now", data_dir)


def why_open(data_dir: Path) -> Message:
    """Say that others can use the directory, and what to do; empty if not. Raises OSError."""
    status = data_dir.stat()
    if not status.st_mode & OF_OTHERS:
        return NO_MESSAGE
    path = shlex.quote(str(data_dir))
    move = "stop gossipd, move its files into a new folder, and name that with --data-dir"
    if _is_for_all_users(status):
        advice = f"it is a folder for all users, so {move}"
    elif status.st_uid != os.geteuid():
        advice = (
            f"it belongs to another user, so run as root: chown {os.geteuid()} {path} && chmod 700"
            f" {path}; or {move}"
        )
    else:
        advice = f"run: chmod 700 {path}; if its file system ignores that, {move}"
    return Message(
        f"{data_dir} is open to other users of this machine, who may read results and logs",
        Remedy(advice, page=ASK_OPERATOR),
        page="other users of this computer may read gossipd's results and logs",
    )


def _is_for_all_users(status: os.stat_result) -> bool:
    """Whether it is a folder like /tmp, which other programs could not use if root closed it."""
    return bool(status.st_mode & stat.S_ISVTX) and status.st_uid == 0
