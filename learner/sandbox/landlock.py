"""Limits the files that this process may use, and its signals, with Linux's Landlock.

Landlock needs no privileges (`man 7 landlock`). A process builds a ruleset, in which each rule
gives rights, such as to read, for one path. Then it restricts itself to that ruleset.

Newer versions of Landlock know more rights. All rights that the kernel's version knows are refused,
unless a rule gives them. What that version does not know is left to `learner.sandbox.seccomp`.
"""

from __future__ import annotations

import ctypes
import functools
import os
import stat
import struct
import sys
from collections.abc import Iterable

# From linux/landlock.h: the numbers of three system calls, and the type of a rule for a path.
CREATE_RULESET = 444
ADD_RULE = 445
RESTRICT_SELF = 446
PATH_BENEATH = 1
# The bits of the rights for files and folders.
EXECUTE = 1
WRITE_FILE = 1 << 1
READ_FILE = 1 << 2
READ_DIR = 1 << 3
REFER = 1 << 13  # to move or link a file into another folder
TRUNCATE = 1 << 14
IOCTL = 1 << 15
# Each *_SINCE is the version of Landlock that has introduced a feature.
TRUNCATE_SINCE = 3  # Linux 6.2
TCP_SINCE = 4  # Linux 6.7
TCP = 3  # the bits for bind and connect
SCOPES_SINCE = 6  # Linux 6.12
SCOPES = 3  # the bits for signals and abstract sockets
# The rights that each version has added. Version 1 has all bits below REFER.
RIGHTS_SINCE = {1: REFER - 1, 2: REFER, TRUNCATE_SINCE: TRUNCATE, 5: IOCTL}
# The rights that apply to a file, as opposed to a folder.
FILE_RIGHTS = EXECUTE | WRITE_FILE | READ_FILE | TRUNCATE | IOCTL
# The rights to create devices, sockets, pipes and symbolic links. They are never given: the daemon
# uses the same folders, and such a file could redirect its reads and writes.
SPECIAL = 1 << 6 | 1 << 9 | 1 << 10 | 1 << 11 | 1 << 12
O_PATH = getattr(os, "O_PATH", 0)  # only Linux has this flag, and only Linux has Landlock

# The sets of rights that callers give to paths. For a folder, they hold for everything below it.
LIST = READ_DIR
READ = EXECUTE | READ_FILE | READ_DIR
OVERWRITE = WRITE_FILE | TRUNCATE
USE_DEVICE = READ | WRITE_FILE | IOCTL
WRITE = sum(RIGHTS_SINCE.values()) & ~(IOCTL | SPECIAL)


@functools.cache
def _libc() -> ctypes.CDLL:
    """Load the C library when it is needed, because Windows has none."""
    return ctypes.CDLL(None, use_errno=True)


def version() -> int:
    """Return the kernel's version of Landlock, or 0 if it has none."""
    if sys.platform != "linux":
        return 0
    else:
        # With the flag 1, this call only asks for the version.
        return max(0, int(_libc().syscall(CREATE_RULESET, None, 0, 1)))


def restrict(allowed: Iterable[tuple[str, int]], level: int) -> None:
    """Limit this thread to the `allowed` pairs of a path and its rights. Raises OSError.

    `level` is the result of `version()`. Paths that cannot be opened are skipped. Where the kernel
    supports it, TCP is refused too, as are signals and abstract sockets that leave the sandbox.
    """
    known_rights = sum(right for since, right in RIGHTS_SINCE.items() if since <= level)
    # This is struct landlock_ruleset_attr. Older versions know only its first one or two fields.
    handled = struct.pack("=QQQ", known_rights, TCP, SCOPES)
    size = 8 if level < TCP_SINCE else 16 if level < SCOPES_SINCE else 24
    rules = call("syscall", CREATE_RULESET, handled, size, 0)
    try:
        for path, rights in allowed:
            _add_rule(rules, path, rights & known_rights)
        call("syscall", RESTRICT_SELF, rules, 0)
    finally:
        os.close(rules)


def _add_rule(rules: int, path: str, rights: int) -> None:
    """Give `rights` for a path in the ruleset with the file descriptor `rules`."""
    try:
        path_fd = os.open(path, O_PATH)
    except OSError:
        return
    try:
        if not stat.S_ISDIR(os.fstat(path_fd).st_mode):
            rights &= FILE_RIGHTS  # the kernel rejects a folder's rights in a rule for a file
        if rights:
            call("syscall", ADD_RULE, rules, PATH_BENEATH, struct.pack("=Qi", rights, path_fd), 0)
    finally:
        # A rule belongs to an inode. Once an entry of /proc is closed, it may get a new inode, and
        # so lose its rule. Such a path therefore stays open, also across `exec`.
        if path.startswith("/proc/"):
            os.set_inheritable(path_fd, True)
        else:
            os.close(path_fd)


def call(function: str, *arguments: object) -> int:
    """Call a function of the C library by its name, and return the result. Raises OSError."""
    result = int(_libc()[function](*arguments))
    if result < 0:
        error = ctypes.get_errno()
        raise OSError(error, os.strerror(error))
    return result
