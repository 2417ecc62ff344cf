"""Makes the data directory inaccessible to the other users of this machine.

Only the directory's own mode changes. That protects all files in it, whichever user owns them, and
disables the entries of a POSIX access control list too. On Windows, the files inherit its ACL.

A directory that cannot be closed is still used, with a warning: a container's volume often belongs
to root, and no other user can reach it.
"""

from __future__ import annotations

import contextlib
import logging
from pathlib import Path

from gossipd.messages import ASK_OPERATOR, NO_MESSAGE, Message, Remedy
from gossipd.system import private, shell

log = logging.getLogger("gossipd")


def close_to_others(data_dir: Path) -> None:
    """Remove the rights of the group and of other users, or else log a warning. Raises OSError."""
    was_private = private.is_private(data_dir)
    # Never change a folder that is meant for all users, such as /tmp.
    if not private.is_for_all_users(data_dir):
        # The result is checked below, because some file systems ignore the change without an error.
        with contextlib.suppress(OSError):
            private.make_private(data_dir)
    if problem := why_open(data_dir):
        log.warning("%s", problem)
    elif not was_private:
        log.info("%s was open to other users, and is closed now", data_dir)


def why_open(data_dir: Path) -> Message:
    """Return a warning with advice if other users can access the directory; otherwise an empty
    message. Raises OSError.
    """
    if private.is_private(data_dir):
        return NO_MESSAGE
    move = "stop gossipd, move its files into a new folder, and name that with --data-dir"
    if private.is_for_all_users(data_dir):
        advice = f"it is a folder for all users, so {move}"
    elif not private.is_own(data_dir):
        command = shell.command("take folder", data_dir)
        advice = (
            f"it belongs to another user, so run as {shell.ADMINISTRATOR}: {command}; or {move}"
        )
    else:
        command = shell.command("close folder", data_dir)
        advice = f"run: {command}; if its file system ignores that, {move}"
    return Message(
        f"{data_dir} is open to other users of this machine, who may read results and logs",
        Remedy(advice, page=ASK_OPERATOR),
        page="other users of this computer may read gossipd's results and logs",
    )
