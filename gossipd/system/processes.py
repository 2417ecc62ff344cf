"""Starts, watches, pauses and ends processes.

Windows differs in ways that callers must know:
- `Popen.terminate` kills at once, so the process can save nothing. Ask a daemon to stop through its
  API first;
- `os.kill(pid, 0)` sends Ctrl-C, and `os.getppid` never changes. Use `is_alive` and
  `wait_for_parent` instead;
- the python.exe of a virtual environment only launches the real interpreter. `start` runs the real
  interpreter directly, so `Popen.pid` is the child's `os.getpid()`, as on the other systems;
- processes that must end together are in a *job object*, Windows' counterpart of a process group.
"""

from __future__ import annotations

import contextlib
import enum
import functools
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, BinaryIO, NoReturn

CAN_FORK = sys.platform == "linux"  # on macOS, the libraries of PyTorch do not survive a fork
# How often `wait_for_parent` polls. A child then ends before a notebook's kernel has restarted.
PARENT_CHECK_S = 0.2
# Windows has only two priorities below normal. From this nice value on, the lower (idle) is used.
MIN_IDLE_NICE = 15
CREATE_SUSPENDED = 0x4  # winbase.h; `subprocess` lacks it
APPEND_ONLY = 0x100084  # SYNCHRONIZE, FILE_READ_ATTRIBUTES and FILE_APPEND_DATA (winnt.h)
# Exit codes with which Windows ends a process (ntstatus.h).
MIN_WINDOWS_ERROR = 0xC0000000
WINDOWS_NO_MEMORY = (0xC0000017, 0xC000012D)
WINDOWS_ERRORS = {
    0xC0000005: "an access violation",
    0xC000001D: "an illegal instruction",
    0xC00000FD: "a stack overflow",
    0xC0000135: "a missing DLL",
    0xC000013A: "Ctrl-C",
    **dict.fromkeys(WINDOWS_NO_MEMORY, "a lack of memory"),
}


class Kind(enum.Enum):
    """How a child is related to this process and its terminal."""

    FOREGROUND = enum.auto()  # the child gets the terminal's Ctrl-C too
    APART = enum.auto()  # the child gets no Ctrl-C, so this process decides when it ends
    # Like APART, but the child must be given to `ProcessTree`. Windows suspends it until then.
    TREE = enum.auto()
    # The child outlives this process and the terminal. Redirect all its output.
    DETACHED = enum.auto()


def start(
    command: Sequence[str], kind: Kind = Kind.FOREGROUND, **options: Any
) -> subprocess.Popen[bytes]:
    """Start a child, with the `options` of Popen. It opens no console window. Raises OSError."""
    command, options = popen_arguments(command, kind, **options)
    if sys.platform == "win32" and kind is Kind.DETACHED:
        # When an SSH session or an editor closes, it kills all processes of its job object. So try
        # to start the child outside that object. If that is forbidden, start it as usual.
        flags = options["creationflags"] | subprocess.CREATE_BREAKAWAY_FROM_JOB
        with contextlib.suppress(PermissionError):
            return subprocess.Popen(command, **{**options, "creationflags": flags})
    return subprocess.Popen(command, **options)


def popen_arguments(
    command: Sequence[str], kind: Kind = Kind.FOREGROUND, **options: Any
) -> tuple[list[str], dict[str, Any]]:
    """Return the command and the options that `start` would pass to Popen. Use them with
    `subprocess.run` or with Trio.
    """
    command = list(command)
    if sys.platform == "win32":
        variables = dict(os.environ if options.get("env") is None else options["env"])
        # Replace a virtual environment's python.exe by the real interpreter, as `multiprocessing`
        # does (bpo-35797). __PYVENV_LAUNCHER__ tells that interpreter which environment to use.
        real_python = getattr(sys, "_base_executable", sys.executable)
        if command[0] == sys.executable != real_python:
            variables["__PYVENV_LAUNCHER__"] = sys.executable
            command[0] = real_python
        else:  # look in PATH here, because Windows would first search the real Python's folder
            command[0] = shutil.which(command[0]) or command[0]
        is_redirected = None not in (options.get("stdout"), options.get("stderr"))
        # Without this variable, the child writes to files and pipes in the locale's code page.
        variables.setdefault("PYTHONIOENCODING", "utf-8:backslashreplace")
        shares_output = options.get("stdout") is None and not options.get("capture_output")
        if shares_output and sys.__stdout__ is not None:
            # Pass the output explicitly, or a child with a hidden console would write there. See
            # `_creation_flags`.
            options["stdout"] = 1  # the file descriptor of this process's standard output
        options["env"] = variables
        options["creationflags"] = _creation_flags(kind, is_redirected=is_redirected)
    elif kind is not Kind.FOREGROUND:
        # On POSIX, a child in a new session gets no signals from this terminal. It also leads a new
        # process group, which `ProcessTree` can signal as a whole.
        options["start_new_session"] = True
    return command, options


def run(command: Sequence[str], **options: Any) -> subprocess.CompletedProcess[bytes]:
    """Call `subprocess.run` for a child as `start` makes it. Raises OSError."""
    command, options = popen_arguments(command, **options)
    return subprocess.run(command, check=False, **options)


def open_log(path: Path) -> BinaryIO:
    """Open a log file for child processes. They always append, even after the file was truncated.
    Raises OSError.
    """
    if sys.platform == "win32":
        import _winapi
        import msvcrt

        # On Windows, the mode "a" is a feature of the C library, and a child does not inherit it.
        # The child would write at its old position. So make a copy of the file's handle that has
        # only the right to append, which the system itself enforces.
        this_process = _winapi.GetCurrentProcess()
        with path.open("a+b") as file:
            handle = msvcrt.get_osfhandle(file.fileno())
            appending = _winapi.DuplicateHandle(
                this_process, handle, this_process, APPEND_ONLY, False, 0
            )
        return open(msvcrt.open_osfhandle(appending, os.O_NOINHERIT), "ab")
    else:
        return path.open("ab")


def replace_process(command: Sequence[str], environment: Mapping[str, str]) -> NoReturn:
    """Replace this process by another program, as `exec` does. Windows cannot do that, so there
    this process waits for the program, and exits with its code. Raises OSError.
    """
    if sys.platform == "win32":
        signal.signal(signal.SIGINT, signal.SIG_IGN)  # the child still gets it
        child = start(command, env=environment)
        end_with_this_process(child.pid)
        sys.exit(shell_exit_code(child.wait()))
    else:
        os.execve(command[0], list(command), environment)


def fork() -> int:
    """Fork a child of the kind TREE; check CAN_FORK first. Returns the child's id, and 0 in the
    child.
    """
    if sys.platform == "win32":
        raise OSError("Windows cannot fork")
    else:
        pid = os.fork()
        if not pid:
            os.setsid()  # as in `popen_arguments`
        return pid


def poll_fork(pid: int) -> int | None:
    """Return the exit code of a child from `fork`, or None while it runs. The code can be collected
    only once.
    """
    if sys.platform == "win32":
        raise OSError("Windows cannot fork")
    else:
        ended, status = os.waitpid(pid, os.WNOHANG)
        return os.waitstatus_to_exitcode(status) if ended else None


def end_with_this_process(pid: int) -> bool:
    """Have the system kill a child and its later children when this process ends in any way.

    Returns True if that was arranged. Only Windows can do it; on other systems, the child has to
    call `wait_for_parent`.
    """
    if sys.platform == "win32":
        with contextlib.suppress(OSError):  # the child has ended already
            _add_to_job_object(_job_object_of_children(), pid)
            return True
    return False


def wait_for_parent(parent: int) -> None:
    """Block until the process `parent`, which has started this one, has ended."""
    if sys.platform == "win32":
        import _winapi

        # PermissionError means that the parent has ended, and another user's process has its id.
        with contextlib.suppress(PermissionError):
            _has_ended(parent, _winapi.INFINITE)
    else:
        # When the parent ends, the system gives this process another parent.
        while os.getppid() == parent:
            time.sleep(PARENT_CHECK_S)


def leave_stopping_to_parent() -> None:
    """Ignore the signals that a terminal or a scheduler sends to many processes at once."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    if sys.platform == "win32":
        signal.signal(signal.SIGBREAK, signal.SIG_IGN)
    else:
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
        # Use an empty handler, not SIG_IGN. Children inherit SIG_IGN, and children such as a
        # DataLoader's workers must still end on SIGTERM.
        signal.signal(signal.SIGTERM, lambda *_: None)
        os.register_at_fork(after_in_child=lambda: signal.signal(signal.SIGTERM, signal.SIG_DFL))


def scheduler_signals() -> list[signal.Signals]:
    """List the signals with which a scheduler or a closed terminal stops this process. The list is
    empty on Windows, where a scheduler kills the process.
    """
    if sys.platform == "win32":
        return []
    else:
        numbers = [signal.SIGTERM, signal.SIGUSR1]
        if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # nohup ignores SIGHUP
            numbers.append(signal.SIGHUP)
        return numbers


def shares_signals(pid: int) -> bool:
    """Check whether the process `pid` is in this process's group, and so gets the same signals from
    a terminal. Raises OSError.
    """
    if sys.platform == "win32":
        return False
    else:
        return os.getpgid(pid) == os.getpgrp()


def is_alive(pid: int) -> bool:
    """Check whether a process exists. A child that has ended may still count until its parent has
    waited for it.
    """
    try:
        if sys.platform == "win32":
            return not _has_ended(pid, timeout_ms=0)
        else:
            os.kill(pid, 0)  # signal 0 is not sent; the call only checks that the process exists
    except ProcessLookupError:
        return False
    except PermissionError:
        pass  # it belongs to another user
    return True


def kill(pid: int) -> None:
    """End a process at once, unless it has ended or belongs to another user."""
    with contextlib.suppress(OSError):
        if sys.platform == "win32":
            os.kill(pid, signal.SIGTERM)  # on Windows, this kills at once
        else:
            os.kill(pid, signal.SIGKILL)


def with_variable(name: str, value: str) -> list[int]:
    """List the ids of this user's processes that were started with this environment variable."""
    pids = []
    if sys.platform == "linux":
        entry = os.fsencode(f"{name}={value}")
        for pid in filter(str.isdecimal, os.listdir("/proc")):
            with contextlib.suppress(OSError):  # it has ended, or is another user's
                if entry in Path("/proc", pid, "environ").read_bytes().split(b"\0"):
                    pids.append(int(pid))
    else:
        import psutil

        for process in psutil.process_iter():
            with contextlib.suppress(psutil.Error, OSError):
                if process.environ().get(name) == value:
                    pids.append(process.pid)
    return pids


def commands_in_group(group: int) -> dict[int, str]:
    """Return the command line of each process in a process group, by id. Empty except on Linux."""
    commands: dict[int, str] = {}
    if sys.platform == "linux":
        for pid in map(int, filter(str.isdecimal, os.listdir("/proc"))):
            with contextlib.suppress(OSError):  # it has ended
                if os.getpgid(pid) == group:
                    commands[pid] = os.fsdecode(Path(f"/proc/{pid}/cmdline").read_bytes())
    return commands


def pause(process: subprocess.Popen[Any]) -> None:
    """Freeze a child until `resume`, unless it has ended. Do not pause it twice."""
    if sys.platform == "win32":
        import psutil

        if process.poll() is None:
            with contextlib.suppress(psutil.NoSuchProcess):
                psutil.Process(process.pid).suspend()
    else:
        process.send_signal(signal.SIGSTOP)


def resume(process: subprocess.Popen[Any]) -> None:
    """Let a child go on, if it is paused."""
    if sys.platform == "win32":
        import psutil

        with contextlib.suppress(psutil.NoSuchProcess, psutil.AccessDenied):  # it is ending
            psutil.Process(process.pid).resume()
    else:
        process.send_signal(signal.SIGCONT)


class ProcessTree:
    """A child of the kind TREE, with all processes that it starts."""

    def __init__(self, pid: int) -> None:
        """Take charge of the child `pid`. Raises OSError.

        On Windows, all processes of the tree are killed when this object is garbage collected.
        """
        self._pid = pid
        if sys.platform == "win32":
            import psutil

            self._job = _new_job_object()
            _add_to_job_object(self._job, pid)
            try:
                psutil.Process(pid).resume()
            except psutil.Error as error:
                raise OSError(f"cannot let the process run: {error}") from None

    def terminate(self) -> None:
        """Ask all processes to end. Windows has no such request, so there they are killed."""
        if sys.platform == "win32":
            self.kill()
        else:
            _signal_group(self._pid, signal.SIGTERM)

    def kill(self) -> None:
        """End all processes that are left."""
        if sys.platform == "win32":
            import win32job

            win32job.TerminateJobObject(self._job, 1)
        else:
            _signal_group(self._pid, signal.SIGKILL)

    @contextlib.contextmanager
    def ending_with_this_process(self) -> Iterator[None]:
        """Have the system kill the tree if this process dies within the block, and at the block's
        end. macOS cannot do that, and on Windows the job object does it anyway. Raises OSError.
        """
        if sys.platform == "linux":
            import fcntl

            # When one end of a pipe closes, the kernel signals the owner of the other (O_ASYNC in
            # `man 2 fcntl`). Only this process has the two ends, so the tree cannot undo that, as
            # it could with PR_SET_PDEATHSIG. Either end may close first.
            with contextlib.ExitStack() as stack:
                ends = os.pipe()
                for end in ends:
                    stack.callback(os.close, end)
                with contextlib.suppress(ProcessLookupError):  # the tree has ended already
                    for end in ends:
                        fcntl.fcntl(end, fcntl.F_SETOWN, -self._pid)
                        fcntl.fcntl(end, fcntl.F_SETSIG, signal.SIGKILL)
                        fcntl.fcntl(end, fcntl.F_SETFL, os.O_ASYNC)
                yield
        else:
            yield


def lower_priority(pid: int, nice: int) -> None:
    """Give a process the nice value `nice` (1 to 19), or this process's own nice value if that is
    higher. Raises OSError.
    """
    if sys.platform == "win32":
        import psutil

        try:
            if nice >= MIN_IDLE_NICE or psutil.Process().nice() == psutil.IDLE_PRIORITY_CLASS:
                psutil.Process(pid).nice(psutil.IDLE_PRIORITY_CLASS)
            else:
                psutil.Process(pid).nice(psutil.BELOW_NORMAL_PRIORITY_CLASS)
        except psutil.Error as error:
            raise OSError(f"cannot set the priority: {error}") from None
    else:
        os.setpriority(os.PRIO_PROCESS, pid, max(nice, os.getpriority(os.PRIO_PROCESS, 0)))


def lower_own_priority(steps: int) -> None:
    """Add `steps` to the nice value of this process and its later children. Raises OSError."""
    if sys.platform != "win32":
        os.nice(steps)
    elif steps > 0:
        lower_priority(os.getpid(), steps)


def exit_reason(code: int) -> str:
    """Put a child's `returncode` in words: 'exit code 3', 'killed by SIGKILL'."""
    if code in WINDOWS_ERRORS:
        return f"ended by {WINDOWS_ERRORS[code]} (0x{code:X})"
    if code >= MIN_WINDOWS_ERROR:
        return f"exit code 0x{code:X}"
    if code >= 0:
        return f"exit code {code}"
    # Popen reports the end by signal n as the code -n.
    try:
        return f"killed by {signal.Signals(-code).name}"
    except ValueError:  # real-time signals have no names
        return f"killed by signal {-code}"


def may_have_lacked_memory(code: int) -> bool:
    """Check whether a `returncode` may mean that the system killed a child for lack of memory."""
    if sys.platform == "win32":
        return code in WINDOWS_NO_MEMORY
    else:
        return code == -signal.SIGKILL


def shell_exit_code(code: int) -> int:
    """Turn a child's `returncode` into one for `sys.exit`: 128 + n if signal n has ended it."""
    if code >= 1 << 31:  # Windows' codes have no sign, but `sys.exit` takes a C long
        return code - (1 << 32)
    return code if code >= 0 else 128 - code


if sys.platform == "win32":

    def _creation_flags(kind: Kind, *, is_redirected: bool) -> int:
        """Choose a child's console and process group.

        CREATE_NO_WINDOW gives the child a hidden console, which its own children share. Without any
        console, each of them would open a window. But such a child cannot write to this process's
        console. So the flag is left out if the child's output should appear there.
        """
        import ctypes

        has_console = ctypes.WinDLL("kernel32").GetConsoleCP() != 0  # pythonw has no console
        if kind is Kind.FOREGROUND:
            return 0 if has_console else subprocess.CREATE_NO_WINDOW
        # A new process group does not get the console's Ctrl-C.
        flags = subprocess.CREATE_NEW_PROCESS_GROUP
        if is_redirected or kind is Kind.DETACHED or not has_console:
            flags |= subprocess.CREATE_NO_WINDOW
        if kind is Kind.TREE:  # so that it starts no process before it is in its job object
            flags |= CREATE_SUSPENDED
        return flags

    def _has_ended(pid: int, timeout_ms: int) -> bool:
        """Wait up to `timeout_ms` for a process to end, and return whether it has. Raises
        PermissionError for a process of another user.
        """
        import _winapi

        try:
            handle = _winapi.OpenProcess(_winapi.SYNCHRONIZE, False, pid)
        except PermissionError:
            raise
        except OSError:  # there is no process with this id
            return True
        try:
            return _winapi.WaitForSingleObject(handle, timeout_ms) == _winapi.WAIT_OBJECT_0
        finally:
            _winapi.CloseHandle(handle)

    def _new_job_object() -> Any:
        """Create a job object whose processes are killed when its handle is closed."""
        import win32job

        jobs: Any = win32job  # Any, because the module's type stubs lack the return types
        job = jobs.CreateJobObject(None, "")
        limits = jobs.QueryInformationJobObject(job, jobs.JobObjectExtendedLimitInformation)
        limits["BasicLimitInformation"]["LimitFlags"] = jobs.JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE
        jobs.SetInformationJobObject(job, jobs.JobObjectExtendedLimitInformation, limits)
        return job

    # Returns the one job object of `end_with_this_process`. The cache keeps its handle open until
    # this process ends, and Windows then kills the processes in it.
    _job_object_of_children = functools.cache(_new_job_object)

    def _add_to_job_object(job: Any, pid: int) -> None:
        """Put a process into a job object. Raises OSError."""
        import pywintypes
        import win32api
        import win32con
        import win32job

        rights = win32con.PROCESS_SET_QUOTA | win32con.PROCESS_TERMINATE
        try:
            win32job.AssignProcessToJobObject(job, win32api.OpenProcess(rights, False, pid))
        except pywintypes.error as error:
            raise OSError(None, error.strerror, None, error.winerror) from None

else:

    def _signal_group(leader: int, number: int) -> None:
        """Send the signal `number` to the process group whose first process is `leader`."""
        # macOS refuses a signal to a group in which only zombies are left.
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(leader, number)
