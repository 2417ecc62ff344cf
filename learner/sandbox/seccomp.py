"""A seccomp filter that blocks the system calls that Landlock does not cover (seccomp(2)).

A filter sees the number of a call and its arguments, but no path and no other memory. So it refuses
`chmod` for all files, also for the process's own, and cannot tell a child from another process.

Rules kept here:
- calls that are newer than these tables seem not to exist, so a new kernel opens nothing;
- each refusal has the error that libraries expect of a system without that feature.

The filter is assembled here, because the bindings of libseccomp need a system library that pip
cannot install.
"""

from __future__ import annotations

import ctypes
import errno
import os
import platform
import struct
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

from learner.sandbox.landlock import SCOPES_SINCE, TRUNCATE_SINCE, call

# The numbers of a call on x86_64 and on aarch64 (asm/unistd.h); None where it does not exist.
Numbers = tuple[int, int | None]
MACHINES = {"x86_64": 0xC000003E, "aarch64": 0xC00000B7}  # linux/audit.h
FIRST_UNKNOWN = 463  # setxattrat of Linux 6.13; the numbers of x32 are above it as well

MODES_AND_DATES: dict[str, Numbers] = {
    "chmod": (90, None),
    "fchmod": (91, 52),
    "fchmodat": (268, 53),
    "fchmodat2": (452, 452),
    "chown": (92, None),
    "fchown": (93, 55),
    "lchown": (94, None),
    "fchownat": (260, 54),
    "utime": (132, None),
    "utimes": (235, None),
    "futimesat": (261, None),
    "utimensat": (280, 88),
}
EXTENDED_ATTRIBUTES: dict[str, Numbers] = {
    "setxattr": (188, 5),
    "lsetxattr": (189, 6),
    "fsetxattr": (190, 7),
    "getxattr": (191, 8),
    "lgetxattr": (192, 9),
    "fgetxattr": (193, 10),
    "listxattr": (194, 11),
    "llistxattr": (195, 12),
    "flistxattr": (196, 13),
    "removexattr": (197, 14),
    "lremovexattr": (198, 15),
    "fremovexattr": (199, 16),
}
OTHER_PROCESSES: dict[str, Numbers] = {
    "ptrace": (101, 117),
    "process_vm_readv": (310, 270),
    "process_vm_writev": (311, 271),
    "process_madvise": (440, 440),
    "process_mrelease": (448, 448),
    "kcmp": (312, 272),
    "pidfd_getfd": (438, 438),
    "accept": (43, 202),
    "accept4": (288, 242),
    "shmget": (29, 194),
    "shmat": (30, 196),
    "shmctl": (31, 195),
    "semget": (64, 190),
    "semop": (65, 193),
    "semtimedop": (220, 192),
    "semctl": (66, 191),
    "msgget": (68, 186),
    "msgsnd": (69, 189),
    "msgrcv": (70, 188),
    "msgctl": (71, 187),
    "mq_open": (240, 180),
    "mq_unlink": (241, 181),
}
# io_uring would open sockets, and inotify would tell the names in closed folders.
KERNEL_SERVICES: dict[str, Numbers] = {
    "add_key": (248, 217),
    "request_key": (249, 218),
    "keyctl": (250, 219),
    "bpf": (321, 280),
    "perf_event_open": (298, 241),
    "userfaultfd": (323, 282),
    "io_uring_setup": (425, 425),
    "syslog": (103, 116),
    "unshare": (272, 97),
    "setns": (308, 268),
    "open_by_handle_at": (304, 265),
    "inotify_add_watch": (254, 27),
    "fanotify_init": (300, 262),
}
# The first argument of the next three kinds is a process or a thread.
SCHEDULING: dict[str, Numbers] = {
    "sched_setaffinity": (203, 122),
    "sched_setscheduler": (144, 119),
    "sched_setparam": (142, 118),
    "sched_setattr": (314, 274),
}
RESOURCES: dict[str, Numbers] = {
    "prlimit64": (302, 261),
    "migrate_pages": (256, 238),
    "move_pages": (279, 239),
}
SIGNALS: dict[str, Numbers] = {
    "kill": (62, 129),
    "tkill": (200, 130),
    "tgkill": (234, 131),
    "rt_sigqueueinfo": (129, 138),
    "rt_tgsigqueueinfo": (297, 240),
}
SINGLE: dict[str, Numbers] = {
    "socket": (41, 198),
    "socketpair": (53, 199),
    "connect": (42, 203),
    "open": (2, None),
    "openat": (257, 56),
    "openat2": (437, 437),
    "truncate": (76, 45),
    "ioctl": (16, 29),
    "fcntl": (72, 25),
    "setpriority": (141, 140),
    "ioprio_set": (251, 30),
    "pidfd_send_signal": (424, 424),
}

# linux/seccomp.h and linux/filter.h. A step is (operation, skip if true, skip if false, value).
Step = tuple[int, int, int, int]
SET_SECCOMP = 22
FILTER = 2
LOAD = 0x20
AND = 0x54
EQUAL = 0x15
AT_LEAST = 0x35
RETURN = 0x06
ALLOW: Step = (RETURN, 0, 0, 0x7FFF0000)
KILL: Step = (RETURN, 0, 0, 0x80000000)
NUMBER_AT = 0
MACHINE_AT = 4
ARGUMENTS_AT = 16

AF_UNIX = 1
SOCK_STREAM = 1
SOCK_SEQPACKET = 5
SOCKET_TYPE = 0xF
PRIO_PROCESS = 0
IOPRIO_WHO_PROCESS = 1
F_SETOWN = 8
F_SETOWN_EX = 15
# These two type into a terminal.
TIOCSTI = 0x5412
TIOCLINUX = 0x541C
ACCESS_MODE = 3
# The second byte of an ioctl names its family: file systems in general (flags as of chattr), XFS,
# versions of inodes, Btrfs, F2FS, FAT, and sockets. Graphics drivers have other ones.
IOCTL_FAMILY = 0xFF00
CLOSED_FAMILIES = (0x6600, 0x5800, 0x7600, 0x9400, 0xF500, 0x7200, 0x8900)


def is_available() -> bool:
    """Whether this system has filters, and the tables fit this Python."""
    return (
        sys.platform == "linux"
        and platform.machine() in MACHINES
        and sys.maxsize > 2**32
        and Path("/proc/sys/kernel/seccomp/actions_avail").exists()
    )


def restrict(landlock_level: int) -> None:
    """Install the filter that completes this version of Landlock. Raises OSError."""
    machine = platform.machine()
    steps = [
        (LOAD, 0, 0, MACHINE_AT),
        (EQUAL, 1, 0, MACHINES[machine]),
        KILL,
        (LOAD, 0, 0, NUMBER_AT),
        (AT_LEAST, 0, 1, FIRST_UNKNOWN),
        _fail(errno.ENOSYS),
    ]
    for numbers, rule in _rules(landlock_level):
        if (number := numbers[[*MACHINES].index(machine)]) is not None:
            steps += [(EQUAL, 0, len(rule), number), *rule]
    steps.append(ALLOW)
    program = ctypes.create_string_buffer(b"".join(struct.pack("=HBBI", *step) for step in steps))
    whole = struct.pack("@HP", len(steps), ctypes.addressof(program))
    call("prctl", SET_SECCOMP, FILTER, whole, 0, 0)


def _rules(level: int) -> Iterator[tuple[Numbers, list[Step]]]:
    """For each restricted call the steps that decide on it."""
    me = os.getpid()
    refuse = _fail(errno.EPERM)
    yield from _for_each_call(MODES_AND_DATES | OTHER_PROCESSES | KERNEL_SERVICES, [refuse])
    yield from _for_each_call(EXTENDED_ATTRIBUTES, [_fail(errno.ENOTSUP)])
    yield from _for_each_call(RESOURCES, [*_unless(0, (0, me), refuse), ALLOW])
    # OpenMP ends the process if it cannot bind a thread to a core, which it names by its id. So
    # such a request succeeds without effect.
    yield from _for_each_call(SCHEDULING, [*_unless(0, (0,), _fail(0)), ALLOW])
    for name, kind in (("setpriority", PRIO_PROCESS), ("ioprio_set", IOPRIO_WHO_PROCESS)):
        yield SINGLE[name], [*_unless(0, (kind,), refuse), *_unless(1, (0, me), refuse), ALLOW]

    # CUDA does not start unless it can listen on a local socket, and looks for its MPS server. Such
    # sockets carry nothing without `connect` and `accept`. Datagrams would need neither.
    closed = _fail(errno.EACCES)
    connected = (SOCK_STREAM, SOCK_SEQPACKET)
    local = [*_unless(0, (AF_UNIX,), closed), *_unless(1, connected, closed, SOCKET_TYPE), ALLOW]
    yield SINGLE["socket"], local
    yield SINGLE["socketpair"], local
    yield SINGLE["connect"], [_fail(errno.ENOENT)]

    unknown = _fail(errno.ENOTTY)
    families = _if(1, CLOSED_FAMILIES, unknown, IOCTL_FAMILY)
    yield SINGLE["ioctl"], [*families, *_if(1, (TIOCSTI, TIOCLINUX), unknown), ALLOW]
    yield SINGLE["openat2"], [_fail(errno.ENOSYS)]  # its flags are in memory
    for name, flags in (("open", 1), ("openat", 2)):
        # Landlock does not check the mode 3, neither to read nor to write; and its early versions
        # let O_TRUNC empty a file that is opened to read.
        neither = _if(flags, (ACCESS_MODE,), closed, ACCESS_MODE)
        emptying = _if(flags, (os.O_RDONLY | os.O_TRUNC,), closed, ACCESS_MODE | os.O_TRUNC)
        yield SINGLE[name], [*neither, *emptying, ALLOW]

    if level < TRUNCATE_SINCE:
        yield SINGLE["truncate"], [closed]
    if level < SCOPES_SINCE:
        absent = _fail(errno.ESRCH)  # `multiprocessing` then waits for its worker to end by itself
        yield from _for_each_call(SIGNALS, [*_unless(0, (me,), absent), ALLOW])
        yield SINGLE["pidfd_send_signal"], [absent]
        yield SINGLE["fcntl"], [*_if(1, (F_SETOWN, F_SETOWN_EX), refuse), ALLOW]  # for SIGIO


def _for_each_call(
    calls: Mapping[str, Numbers], rule: list[Step]
) -> list[tuple[Numbers, list[Step]]]:
    return [(numbers, rule) for numbers in calls.values()]


def _fail(error: int) -> Step:
    """The call is not made, and has this error; with 0 it seems to succeed."""
    return (RETURN, 0, 0, 0x00050000 | error)


def _if(argument: int, values: tuple[int, ...], then: Step, mask: int = 0xFFFFFFFF) -> list[Step]:
    """Steps that end with `then` if the masked argument is one of the `values`."""
    tests = [step for value in values for step in ((EQUAL, 0, 1, value), then)]
    return [*_load(argument, mask), *tests]


def _unless(
    argument: int, values: tuple[int, ...], then: Step, mask: int = 0xFFFFFFFF
) -> list[Step]:
    """Steps that end with `then` if it is none of them."""
    tests = [(EQUAL, len(values) - place, 0, value) for place, value in enumerate(values)]
    return [*_load(argument, mask), *tests, then]


def _load(argument: int, mask: int) -> list[Step]:
    """The lower 32 bits: the kernel reads no more of any argument that is tested here."""
    return [(LOAD, 0, 0, ARGUMENTS_AT + 8 * argument), (AND, 0, 0, mask)]
