"""Has Linux hold each call that changes a file by its path, until this process has prepared for it.

So `gossipd local --compare` sees all writes of its scripts: also those of compiled code, and of the
programs that they start. It uses a seccomp filter with a listener (`man 2 seccomp_unotify`), which
needs no privilege. This guards against accidents, and is no sandbox: a process could change the
path after it was read here.

Rules kept here:
- a filter belongs to the thread that installs it, and to all that this thread starts. So a thread
  of its own starts the child, and the rest of this process stays unwatched;
- an `open` that only reads is not held;
- every held call is answered. When the listener is closed, such calls fail, and change nothing;
- a call whose path cannot be read goes on unprepared. So a trial first shows that paths can be read
  on this system.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import os
import platform
import re
import select
import struct
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

from gossipd.trial.changes import WRITING, Change
from learner.sandbox import seccomp
from learner.sandbox.confinement import NO_NEW_RIGHTS
from learner.sandbox.landlock import call
from learner.sandbox.seccomp import ALLOW, EQUAL, LOAD, Instruction, Numbers

Child = TypeVar("Child")
# Gets an absolute path and its change. An OSError becomes the error of the held call.
Prepare = Callable[[Path, Change], None]


@dataclass(frozen=True, slots=True)
class _Argument:
    """A path among the arguments of a system call."""

    index: int
    change: Change | None  # None for a kind of `open`, whose flags are the next argument
    has_folder: bool = False  # whether it is relative to a descriptor in the argument before


def _at(index: int, change: Change | None) -> _Argument:
    return _Argument(index, change, has_folder=True)


OPENAT2: Numbers = (437, 437)  # its flags are in a struct, which the filter cannot read
CALLS: dict[Numbers, list[_Argument]] = {
    (2, None): [_Argument(0, None)],  # open
    (257, 56): [_at(1, None)],  # openat
    OPENAT2: [_at(1, None)],
    (85, None): [_Argument(0, Change.OVERWRITE)],  # creat
    (76, 45): [_Argument(0, Change.EDIT)],  # truncate
    (132, None): [_Argument(0, Change.EDIT)],  # utime
    (235, None): [_Argument(0, Change.EDIT)],  # utimes
    (280, 88): [_at(1, Change.EDIT)],  # utimensat
    (90, None): [_Argument(0, Change.OTHER)],  # chmod
    (268, 53): [_at(1, Change.OTHER)],  # fchmodat
    (452, 452): [_at(1, Change.OTHER)],  # fchmodat2
    (84, None): [_Argument(0, Change.OTHER)],  # rmdir
    (83, None): [_Argument(0, Change.ADD)],  # mkdir
    (258, 34): [_at(1, Change.ADD)],  # mkdirat
    (88, None): [_Argument(1, Change.ADD)],  # symlink
    (266, 36): [_at(2, Change.ADD)],  # symlinkat
    (86, None): [_Argument(0, Change.OTHER), _Argument(1, Change.ADD)],  # link
    (265, 37): [_at(1, Change.OTHER), _at(3, Change.ADD)],  # linkat
    (87, None): [_Argument(0, Change.REMOVE)],  # unlink
    (263, 35): [_at(1, Change.REMOVE)],  # unlinkat
    (82, None): [_Argument(0, Change.REMOVE), _Argument(1, Change.REMOVE)],  # rename
    (264, 38): [_at(1, Change.REMOVE), _at(3, Change.REMOVE)],  # renameat
    (316, 276): [_at(1, Change.REMOVE), _at(3, Change.REMOVE)],  # renameat2
}

# From linux/seccomp.h and linux/filter.h.
SECCOMP: Numbers = (317, 277)
SET_MODE_FILTER = 1
SPEC_ALLOW = 1 << 2  # without it, older kernels slow the process down against Spectre
NEW_LISTENER = 1 << 3
WAIT_KILLABLE = 1 << 5  # a signal does not interrupt a call that is being prepared
ANY_BIT = 0x45  # the operation BPF_JSET
HOLD: Instruction = (seccomp.RETURN, 0, 0, 0x7FC00000)
RECEIVE = ctypes.c_ulong(0xC0502100)
SEND = ctypes.c_ulong(0xC0182101)
CONTINUE = 1
# struct seccomp_notif: the id, the thread, the call's number and its six arguments.
NOTIFICATION = struct.Struct("=QI4xi12x6Q")
RESPONSE = struct.Struct("=QqiI")  # the id, the result, the negated errno, and flags
# The versions of Linux that have added these features.
CONTINUE_SINCE = (5, 5)
WAIT_KILLABLE_SINCE = (5, 19)

AT_FDCWD = -100
MAX_PATH_BYTES = 4096
# These lead elsewhere for each process, and to files that are open already.
OWN_PATHS = ("/proc/", "/dev/fd/", "/dev/std")
TRIAL = (sys.executable, "-I", "-S", "-c", f"open({os.devnull!r}, 'w').close()")
NVIDIA_DRIVER = Path("/proc/driver/nvidia")
CUDA_DEVICE = Path("/dev/nvidia-uvm")


class CannotWatch(Exception):
    """This system cannot hold a child's calls."""


@contextlib.contextmanager
def watched(start: Callable[[], Child], prepare: Prepare) -> Iterator[Child]:
    """Start a child with `start`, and yield the result. Until the block ends, a thread calls
    `prepare` before each change by the child or its descendants. End these within the block.

    Raises CannotWatch before it has called `start`.
    """
    has_listeners = seccomp.is_available() and _kernel() >= CONTINUE_SINCE
    if not has_listeners or _cuda_needs_rights() or not _sees_changes():
        raise CannotWatch
    with _listening(start, prepare) as child:
        yield child


@contextlib.contextmanager
def _listening(start: Callable[[], Child], prepare: Prepare) -> Iterator[Child]:
    """Like `watched`, without its checks of the system."""
    with contextlib.ExitStack() as stack:
        with ThreadPoolExecutor(1) as filtered:
            try:
                listener = filtered.submit(_install_filter).result()
            except OSError as error:  # for example, a container's runtime has a listener already
                raise CannotWatch from error
            stop, stopping = os.pipe()
            thread = threading.Thread(target=_serve, args=(listener, stop, prepare), daemon=True)
            thread.start()
            stack.callback(thread.join)
            stack.callback(os.close, stopping)
            child = filtered.submit(start).result()
        yield child


def _kernel() -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", platform.release())[:2]))


def _cuda_needs_rights() -> bool:
    """Whether CUDA may have to run the setuid program nvidia-modprobe, which a filter forbids. It
    does so to create its device, at its first use after a boot.
    """
    return NVIDIA_DRIVER.exists() and not CUDA_DEVICE.exists()


def _sees_changes() -> bool:
    """Try whether a child's change is seen. Yama, SELinux or a container's /proc may hide the
    child's memory. Raises CannotWatch.
    """
    seen: list[Path] = []

    def run_trial() -> int:
        # Not DEVNULL: this thread would open it, and that would be seen in place of the child.
        return subprocess.run(TRIAL, capture_output=True).returncode

    with _listening(run_trial, lambda path, _: seen.append(path)) as exit_code:
        return exit_code == 0 and Path(os.devnull) in seen


def _number_of(numbers: Numbers) -> int | None:
    return numbers[[*seccomp.MACHINES].index(platform.machine())]


def _install_filter() -> int:
    """Filter this thread's calls, and return the listener's descriptor. Raises OSError."""
    instructions = [
        (LOAD, 0, 0, seccomp.MACHINE_AT),
        (EQUAL, 1, 0, seccomp.MACHINES[platform.machine()]),
        ALLOW,
        (LOAD, 0, 0, seccomp.NUMBER_AT),
    ]
    for numbers, (first, *_) in CALLS.items():
        rule = [HOLD]
        if first.change is None and numbers != OPENAT2:
            flags_at = seccomp.ARGUMENTS_AT + 8 * (first.index + 1)
            rule = [(LOAD, 0, 0, flags_at), (ANY_BIT, 0, 1, WRITING), HOLD, ALLOW]
        if (number := _number_of(numbers)) is not None:
            instructions += [(EQUAL, 0, len(rule), number), *rule]
    flags = NEW_LISTENER | SPEC_ALLOW
    if _kernel() >= WAIT_KILLABLE_SINCE:
        flags |= WAIT_KILLABLE
    call("prctl", NO_NEW_RIGHTS, 1, 0, 0, 0)
    with seccomp.assembled([*instructions, ALLOW]) as program:
        return call("syscall", _number_of(SECCOMP), SET_MODE_FILTER, flags, program)


def _serve(listener: int, stop: int, prepare: Prepare) -> None:
    """Answer held calls, until the pipe `stop` is closed or no process has the filter. Closes both
    descriptors."""
    if sys.platform == "linux":
        events = select.poll()
        events.register(listener, select.POLLIN)
        events.register(stop, select.POLLIN)
        try:
            while events.poll() == [(listener, select.POLLIN)]:
                with contextlib.suppress(FileNotFoundError):  # a signal has ended the call
                    _answer(listener, prepare)
        finally:
            os.close(listener)
            os.close(stop)


def _answer(listener: int, prepare: Prepare) -> None:
    notification = ctypes.create_string_buffer(NOTIFICATION.size)
    call("ioctl", listener, RECEIVE, notification)
    call_id, thread, number, *values = NOTIFICATION.unpack(notification.raw)
    failure = 0
    try:
        for path, change in _changes_of(thread, number, values):
            prepare(path, change)
    except OSError as error:
        failure = error.errno or errno.EIO
    except RuntimeError:  # of `Path.resolve`
        failure = errno.ELOOP
    call("ioctl", listener, SEND, RESPONSE.pack(call_id, 0, -failure, 0 if failure else CONTINUE))


def _changes_of(thread: int, number: int, values: list[int]) -> list[tuple[Path, Change]]:
    """Read a held call's paths from its thread. `values` are the call's arguments."""
    numbers = next(numbers for numbers in CALLS if _number_of(numbers) == number)
    changes = []
    # An error means that the thread has ended, that it hides its memory as ssh-agent does, or that
    # the call is invalid. A null path, which stands for an open file, is such an error too.
    with contextlib.suppress(OSError, OverflowError, ValueError):
        for argument in CALLS[numbers]:
            change = argument.change
            if change is None:
                flags = values[argument.index + 1]
                if numbers == OPENAT2:  # the first field of struct open_how
                    flags = int.from_bytes(_read(thread, flags, 8), sys.byteorder)
                change = Change.of_open(flags)
            path = _path_of(thread, argument, values)
            if change is not None and not str(path).startswith(OWN_PATHS):
                changes.append((path, change))
    return changes


def _path_of(thread: int, argument: _Argument, values: list[int]) -> Path:
    name = _read(thread, values[argument.index], MAX_PATH_BYTES).partition(b"\0")[0]
    path = Path(os.fsdecode(name))
    if path.is_absolute():
        return path
    folder = ctypes.c_int(values[argument.index - 1]).value if argument.has_folder else AT_FDCWD
    link = "cwd" if folder == AT_FDCWD else f"fd/{folder}"
    return Path(f"/proc/{thread}/{link}").readlink() / path


def _read(thread: int, address: int, size: int) -> bytes:
    """Read a thread's memory. The result is shorter where the mapped memory ends."""
    with open(f"/proc/{thread}/mem", "rb", buffering=0) as memory:
        memory.seek(address)
        return memory.read(size)
