"""Blocks the system calls that Landlock does not cover, with a seccomp filter (`man 2 seccomp`).

The filter is a small program in classic BPF, which the kernel runs before each system call. A
*rule* is the instructions that decide about one call.

The filter sees the number of a call and its arguments, but no path and no other memory. So it
refuses `chmod` for all files, also for those of the process itself, and it cannot tell a child from
another process.

Rules kept here:
- a call that is newer than the tables below fails as if it did not exist. So a new kernel allows
  nothing new;
- each refusal has the error that libraries expect from a system without that feature.

The filter is assembled by hand, because the bindings of libseccomp need a system library that pip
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
from contextlib import contextmanager
from pathlib import Path

from learner.sandbox.landlock import SCOPES_SINCE, TRUNCATE_SINCE, call

# A call's numbers on x86_64 and on aarch64 (asm/unistd.h); None where the call does not exist.
Numbers = tuple[int, int | None]
# The code by which the kernel names each architecture (linux/audit.h).
MACHINES = {"x86_64": 0xC000003E, "aarch64": 0xC00000B7}
# The first call that is newer than these tables: setxattrat of Linux 6.13. The calls of the x32 ABI
# also have higher numbers.
FIRST_UNKNOWN = 463

# The calls in the next four tables are always refused.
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
# Among these, io_uring could open sockets, and inotify could reveal the names in unreadable
# folders.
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
# The daemon ends a script by its process group. A process that had left the group would run on.
PROCESS_GROUPS: dict[str, Numbers] = {
    "setpgid": (109, 154),
    "setsid": (112, 157),
}
# In the next three tables, a call's first argument is the id of a process or a thread.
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
# Calls that each have a rule of their own in `_rules`.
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

# From linux/seccomp.h and linux/filter.h. An instruction is (operation, instructions to skip if the
# comparison is true, instructions to skip if it is false, operand).
Instruction = tuple[int, int, int, int]
SET_SECCOMP = 22  # PR_SET_SECCOMP
FILTER = 2  # SECCOMP_MODE_FILTER
# The operations of BPF. LOAD reads 32 bits into the register on which AND and comparisons work.
LOAD = 0x20
AND = 0x54
EQUAL = 0x15
AT_LEAST = 0x35
RETURN = 0x06
ALLOW: Instruction = (RETURN, 0, 0, 0x7FFF0000)
KILL: Instruction = (RETURN, 0, 0, 0x80000000)
# The offsets in bytes of a call's number, architecture and arguments (struct seccomp_data).
NUMBER_AT = 0
MACHINE_AT = 4
ARGUMENTS_AT = 16

# Values of the arguments that the rules test.
AF_UNIX = 1
SOCK_STREAM = 1
SOCK_SEQPACKET = 5
SOCKET_TYPE = 0xF  # the mask for a socket's type, without its flags
PRIO_PROCESS = 0
IOPRIO_WHO_PROCESS = 1
F_SETOWN = 8
F_SETOWN_EX = 15
# These two ioctls can type text into a terminal.
TIOCSTI = 0x5412
TIOCLINUX = 0x541C
ACCESS_MODE = 3  # the mask for the access mode in the flags of `open`
# The second byte of an ioctl's number names its family. The forbidden families are, in order: file
# systems in general (the flags of chattr), XFS, versions of inodes, Btrfs, F2FS, FAT, and sockets.
# Graphics drivers use other families.
IOCTL_FAMILY = 0xFF00
CLOSED_FAMILIES = (0x6600, 0x5800, 0x7600, 0x9400, 0xF500, 0x7200, 0x8900)


def is_available() -> bool:
    """Whether this system has seccomp filters, and the tables fit this Python's architecture."""
    return (
        sys.platform == "linux"
        and platform.machine() in MACHINES
        and sys.maxsize > 2**32
        and Path("/proc/sys/kernel/seccomp/actions_avail").exists()
    )


def restrict(landlock_level: int, *, is_script: bool = False) -> None:
    """Install the filter that blocks what this version of Landlock does not. Raises OSError."""
    machine = platform.machine()
    # First kill the process if a call is for another architecture, and fail calls that are too new.
    instructions = [
        (LOAD, 0, 0, MACHINE_AT),
        (EQUAL, 1, 0, MACHINES[machine]),
        KILL,
        (LOAD, 0, 0, NUMBER_AT),
        (AT_LEAST, 0, 1, FIRST_UNKNOWN),
        _fail(errno.ENOSYS),
    ]
    # Libraries set the mode of the checkpoints and caches that they write, and fail if they cannot.
    # The first rule for a call decides.
    skipped = _for_each_call(MODES_AND_DATES | PROCESS_GROUPS, [_fail(0)]) if is_script else []
    for numbers, rule in (*skipped, *_rules(landlock_level)):
        if (number := numbers[[*MACHINES].index(machine)]) is not None:
            # If the call has another number, skip this rule.
            instructions += [(EQUAL, 0, len(rule), number), *rule]
    with assembled([*instructions, ALLOW]) as program:
        call("prctl", SET_SECCOMP, FILTER, program, 0, 0)


@contextmanager
def assembled(instructions: list[Instruction]) -> Iterator[bytes]:
    """Yield a struct sock_fprog, which points to the program and is valid within the block."""
    program = ctypes.create_string_buffer(
        b"".join(struct.pack("=HBBI", *instruction) for instruction in instructions)
    )
    yield struct.pack("@HP", len(instructions), ctypes.addressof(program))


def _rules(level: int) -> Iterator[tuple[Numbers, list[Instruction]]]:
    """Yield each restricted call with its rule. `level` is the version of Landlock."""
    own_pid = os.getpid()
    refuse = _fail(errno.EPERM)
    yield from _for_each_call(MODES_AND_DATES | OTHER_PROCESSES | KERNEL_SERVICES, [refuse])
    yield from _for_each_call(EXTENDED_ATTRIBUTES, [_fail(errno.ENOTSUP)])
    # Allow these calls only for this process. The id 0 also means the caller.
    yield from _for_each_call(RESOURCES, [*_unless(0, (0, own_pid), refuse), ALLOW])
    # OpenMP binds its threads to cores by their ids, and ends the process if that fails. The filter
    # cannot tell these ids from those of other processes. So the call is skipped, without an error.
    yield from _for_each_call(SCHEDULING, [*_unless(0, (0,), _fail(0)), ALLOW])
    # A priority may be set only for a single process (argument 0), and only for this one.
    for name, kind in (("setpriority", PRIO_PROCESS), ("ioprio_set", IOPRIO_WHO_PROCESS)):
        yield SINGLE[name], [*_unless(0, (kind,), refuse), *_unless(1, (0, own_pid), refuse), ALLOW]

    # Local sockets are allowed, because CUDA does not start unless it can listen on one. Without
    # `connect` and `accept`, they cannot reach another program. Datagram sockets need neither call,
    # so they are refused.
    no_access = _fail(errno.EACCES)
    connection_types = (SOCK_STREAM, SOCK_SEQPACKET)
    only_local_sockets = [
        *_unless(0, (AF_UNIX,), no_access),
        *_unless(1, connection_types, no_access, SOCKET_TYPE),
        ALLOW,
    ]
    yield SINGLE["socket"], only_local_sockets
    yield SINGLE["socketpair"], only_local_sockets
    # CUDA looks for the server of its Multi-Process Service. This error says that there is none.
    yield SINGLE["connect"], [_fail(errno.ENOENT)]

    unknown_ioctl = _fail(errno.ENOTTY)
    families = _if(1, CLOSED_FAMILIES, unknown_ioctl, IOCTL_FAMILY)
    yield SINGLE["ioctl"], [*families, *_if(1, (TIOCSTI, TIOCLINUX), unknown_ioctl), ALLOW]
    # The flags of `openat2` are in memory, where a filter cannot see them.
    yield SINGLE["openat2"], [_fail(errno.ENOSYS)]
    for name, flags_argument in (("open", 1), ("openat", 2)):
        # Refuse two cases. Landlock does not check the access mode 3, which means neither reading
        # nor writing. And its early versions let O_TRUNC empty a file that is opened for reading.
        neither = _if(flags_argument, (ACCESS_MODE,), no_access, ACCESS_MODE)
        emptying = _if(
            flags_argument, (os.O_RDONLY | os.O_TRUNC,), no_access, ACCESS_MODE | os.O_TRUNC
        )
        yield SINGLE[name], [*neither, *emptying, ALLOW]

    if level < TRUNCATE_SINCE:
        yield SINGLE["truncate"], [no_access]
    if level < SCOPES_SINCE:
        # This Landlock cannot keep signals inside the sandbox, so allow them only to this process.
        # Signals to its workers fail too. With ESRCH, `multiprocessing` then waits for the worker
        # to end by itself.
        no_such_process = _fail(errno.ESRCH)
        yield from _for_each_call(SIGNALS, [*_unless(0, (own_pid,), no_such_process), ALLOW])
        yield SINGLE["pidfd_send_signal"], [no_such_process]
        # F_SETOWN could make the kernel send SIGIO to another process.
        yield SINGLE["fcntl"], [*_if(1, (F_SETOWN, F_SETOWN_EX), refuse), ALLOW]


def _for_each_call(
    calls: Mapping[str, Numbers], rule: list[Instruction]
) -> list[tuple[Numbers, list[Instruction]]]:
    return [(numbers, rule) for numbers in calls.values()]


def _fail(error: int) -> Instruction:
    """Return the instruction that skips the call and gives it this errno. With 0, the call seems to
    succeed.
    """
    return (RETURN, 0, 0, 0x00050000 | error)  # SECCOMP_RET_ERRNO


def _if(
    argument: int, values: tuple[int, ...], then: Instruction, mask: int = 0xFFFFFFFF
) -> list[Instruction]:
    """Return instructions that end the filter with `then` if a call's argument is in `values`.

    `argument` is the argument's index, from 0. Only its bits in `mask` are compared.
    """
    tests = [instruction for value in values for instruction in ((EQUAL, 0, 1, value), then)]
    return [*_load(argument, mask), *tests]


def _unless(
    argument: int, values: tuple[int, ...], then: Instruction, mask: int = 0xFFFFFFFF
) -> list[Instruction]:
    """Like `_if`, but the filter ends with `then` if the argument is none of the `values`."""
    # A match skips the remaining comparisons and `then`.
    tests = [(EQUAL, len(values) - place, 0, value) for place, value in enumerate(values)]
    return [*_load(argument, mask), *tests, then]


def _load(argument: int, mask: int) -> list[Instruction]:
    """Return instructions that load the lower 32 bits of an argument, and apply `mask`. The kernel
    reads no more than these bits of any argument that is tested here.
    """
    return [(LOAD, 0, 0, ARGUMENTS_AT + 8 * argument), (AND, 0, 0, mask)]
