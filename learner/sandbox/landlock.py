"""Uses Linux's Landlock to limit the files that a process may use, and its signals (landlock(7)).

All rights that a version of Landlock knows are refused, apart from those given here. What it does
not know is left to `learner.sandbox.seccomp`.
"""

from __future__ import annotations

import ctypes
import functools
import os
import stat
import struct
import sys
from collections.abc import Iterable

# linux/landlock.h: system calls, the rights of files and folders, and what came later.
CREATE_RULESET = 444
ADD_RULE = 445
RESTRICT_SELF = 446
PATH_BENEATH = 1
EXECUTE = 1
WRITE_FILE = 1 << 1
READ_FILE = 1 << 2
READ_DIR = 1 << 3
REFER = 1 << 13
TRUNCATE = 1 << 14
IOCTL = 1 << 15
TRUNCATE_SINCE = 3  # Linux 6.2
TCP_SINCE = 4  # Linux 6.7
TCP = 3  # the bits for bind and connect
SCOPES_SINCE = 6  # Linux 6.12
SCOPES = 3  # the bits for signals and abstract sockets
RIGHTS_SINCE = {1: REFER - 1, 2: REFER, TRUNCATE_SINCE: TRUNCATE, 5: IOCTL}
OF_FILES = EXECUTE | WRITE_FILE | READ_FILE | TRUNCATE | IOCTL
# The rights to make devices, sockets, pipes and links. They are never given: the daemon uses the
# same folders, and such a file could redirect its reads and writes.
SPECIAL = 1 << 6 | 1 << 9 | 1 << 10 | 1 << 11 | 1 << 12
O_PATH = getattr(os, "O_PATH", 0)  # only Linux has it, and Landlock

# The rights that are given. Each holds for everything below a folder.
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
    """The version of Landlock, 0 without it."""
    if sys.platform != "linux":
        return 0
    else:
        return max(0, int(_libc().syscall(CREATE_RULESET, None, 0, 1)))


def restrict(allowed: Iterable[tuple[str, int]], level: int) -> None:
    """Limit this thread to the `allowed` paths and their rights, by Landlock's version `level`.
    Paths that do not exist are skipped. Raises OSError."""
    known = sum(right for since, right in RIGHTS_SINCE.items() if since <= level)
    handled = struct.pack("=QQQ", known, TCP, SCOPES)
    size = 8 if level < TCP_SINCE else 16 if level < SCOPES_SINCE else 24
    rules = call("syscall", CREATE_RULESET, handled, size, 0)
    try:
        for path, rights in allowed:
            _add_rule(rules, path, rights & known)
        call("syscall", RESTRICT_SELF, rules, 0)
    finally:
        os.close(rules)


def _add_rule(rules: int, path: str, rights: int) -> None:
    try:
        place = os.open(path, O_PATH)
    except OSError:
        return
    try:
        if not stat.S_ISDIR(os.fstat(place).st_mode):
            rights &= OF_FILES
        if rights:
            call("syscall", ADD_RULE, rules, PATH_BENEATH, struct.pack("=Qi", rights, place), 0)
    finally:
        # A rule belongs to an inode, and /proc makes new inodes for entries that are not in use.
        if not path.startswith("/proc/"):
            os.close(place)


def call(function: str, *arguments: object) -> int:
    """The result of a function of the C library. Raises OSError."""
    result = int(_libc()[function](*arguments))
    if result < 0:
        error = ctypes.get_errno()
        raise OSError(error, os.strerror(error))
    return result
