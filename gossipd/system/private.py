"""Makes files and folders that no other user of this machine can use, and checks that.

On Linux and macOS that is a mode without rights for the group and others. On Windows it is an
access control list (ACL) for this user, the administrators and the system. It inherits nothing
from the parent folder, and a folder's contents inherit it.

All functions raise OSError.
"""

from __future__ import annotations

import os
import stat
import sys
from pathlib import Path

# The permission bits of the group and of other users.
OF_OTHERS = stat.S_IRWXG | stat.S_IRWXO


def make_private_folder(folder: Path, *, exist_ok: bool = True) -> None:
    """Create a private folder, with ordinary parent folders. An existing folder is not changed."""
    if sys.platform == "win32":
        from gossipd.system import windows_files

        folder.parent.mkdir(parents=True, exist_ok=True)
        try:
            windows_files.create_private_folder(folder)
        except OSError:
            if not exist_ok or not folder.is_dir():
                raise
    else:
        folder.mkdir(mode=0o700, parents=True, exist_ok=exist_ok)


def open_private(path: Path | str, flags: int) -> int:
    """Open a file as bytes, and make it private if it is new. This is an `opener` for `open`."""
    if sys.platform == "win32":
        from gossipd.system import windows_files

        # `os.open` cannot set an ACL, so create the file first, and then only open it.
        if flags & os.O_CREAT:
            try:
                windows_files.create_private_file(os.fspath(path))
            except FileExistsError:
                if flags & os.O_EXCL:
                    raise
        return os.open(path, flags & ~(os.O_CREAT | os.O_EXCL) | os.O_BINARY)
    else:
        return os.open(path, flags, 0o600)


def make_private(path: Path) -> None:
    """Remove other users' access to an existing file or folder. Some file systems ignore this, so
    check the result with `is_private`.
    """
    if sys.platform == "win32":
        from gossipd.system import windows_files

        if not is_own(path):  # an administrator would lock the owner out
            raise PermissionError(f"{path} belongs to another user")
        if not is_private(path):
            windows_files.make_private(path)
        # Stop inheriting, or sharing the parent folder later would give others access.
        if not windows_files.is_protected(path):
            windows_files.protect(path)
    elif not is_private(path):
        path.chmod(stat.S_IMODE(path.stat().st_mode) & ~OF_OTHERS)


def is_private(path: Path) -> bool:
    """Whether a file or folder is closed to other users."""
    if sys.platform == "win32":
        from gossipd.system import windows_files

        return windows_files.is_private(path)
    else:
        return not path.stat().st_mode & OF_OTHERS


def is_own(path: Path) -> bool:
    """Whether a file or folder belongs to this user; on Windows also to the administrators."""
    if sys.platform == "win32":
        from gossipd.system import windows_files

        return windows_files.is_own(path)
    else:
        return path.stat().st_uid == os.geteuid()


def is_for_all_users(folder: Path) -> bool:
    """Check whether a folder is shared by all users, like /tmp or a whole drive. Such a folder must
    not be made private.
    """
    if sys.platform == "win32":
        folder = folder.resolve()
        common = [os.environ.get(name) for name in ("PUBLIC", "PROGRAMDATA")]
        common.append(os.path.expandvars(r"%SYSTEMROOT%\Temp"))
        return folder == folder.parent or folder in [Path(path) for path in common if path]
    else:
        status = folder.stat()  # such a folder has the sticky bit, and belongs to root
        return bool(status.st_mode & stat.S_ISVTX) and status.st_uid == 0


def owner_id() -> str:
    """Return this user's id in the form that `chown` or `icacls` takes."""
    if sys.platform == "win32":
        from gossipd.system import windows_files

        return f"*{windows_files.own_sid()}"  # the star marks a security identifier (SID)
    else:
        return str(os.geteuid())
