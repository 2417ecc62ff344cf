"""Runs a training script as a child of the daemon, with its output in a log.

The script gets a process tree of its own, so that all of its processes end with it. If it must also
end with a killed daemon, Linux kills that tree, which no script can prevent. A watchdog finds the
processes outside the tree, such as torchrun's workers, and serves on macOS.
"""

from __future__ import annotations

import contextlib
import dataclasses
import logging
import os
import secrets
import subprocess
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import BinaryIO

import trio

from daemon.config.settings import Config
from daemon.job.processes.process_log import bound_log
from gossipd.cores import script_thread_variables
from gossipd.script_path import script_path_variables
from gossipd.system.files import is_disk_full, replace
from gossipd.system.processes import Kind, ProcessTree, open_log, popen_arguments
from gossipd.system.watchdog import open_watchdog

log = logging.getLogger("gossipd.train")

MARK = "GOSSIPD_SCRIPT_MARK"  # the variable by which the watchdog finds a script's processes
TERMINATE_S = 5.0  # how long a script may take to end after SIGTERM
COMMAND_NOT_FOUND = 127  # the exit code that a shell gives a command that cannot be started


@dataclasses.dataclass(frozen=True, slots=True)
class Launch:
    """How a script is started."""

    command: Sequence[str]
    folder: str  # '' for the daemon's working directory
    variables: dict[str, str]  # in addition to the daemon's environment
    descriptors: tuple[int, ...] = ()  # the open files that it inherits
    ends_with_daemon: bool = False  # even if the daemon is killed; otherwise it may attach again


def script_variables(config: Config, command: Sequence[str]) -> dict[str, str]:
    """Return the variables by which a script finds its daemon, and the number of its threads."""
    variables = {
        "GOSSIPD_DATA_DIR": str(config.data_dir),
        "GOSSIPD_SOCKET": str(config.control_socket),
        "GOSSIPD_SUPERVISED": "1",
        **script_path_variables(),
    }
    if config.job:
        variables["GOSSIPD_JOB"] = config.job
    if threads := config.learner.threads:
        # Several processes are slow if each of them uses all cores.
        return variables | {"OMP_NUM_THREADS": str(threads)}
    return variables | script_thread_variables(command)


@contextlib.asynccontextmanager
async def open_script(launch: Launch, log_file: Path) -> AsyncIterator[trio.Process]:
    """Start a script, and end it with the block. Raises OSError or ValueError at the start."""
    with contextlib.ExitStack() as stack:
        if launch.ends_with_daemon:
            mark = secrets.token_hex(8)
            stack.enter_context(open_watchdog(has_progress_bar=False)).add_variable(MARK, mark)
            launch = dataclasses.replace(launch, variables=launch.variables | {MARK: mark})
        async with _open_tree(launch, log_file) as process:
            yield process


@contextlib.asynccontextmanager
async def _open_tree(launch: Launch, log_file: Path) -> AsyncIterator[trio.Process]:
    with _new_log(log_file) as output:
        command, options = popen_arguments(
            launch.command,
            Kind.TREE,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            env={**os.environ, **launch.variables},
            cwd=launch.folder or None,
            pass_fds=launch.descriptors,
        )
        process = await trio.lowlevel.open_process(command, **options)
    with contextlib.ExitStack() as stack:
        try:
            tree = ProcessTree(process.pid)
            if launch.ends_with_daemon:
                stack.enter_context(tree.ending_with_this_process())
        except OSError:
            process.kill()
            raise
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(bound_log, log_file)
                yield process
                nursery.cancel_scope.cancel()
        finally:
            with trio.CancelScope(shield=True):
                for end in (tree.terminate, tree.kill):
                    end()
                    with trio.move_on_after(TERMINATE_S):
                        await process.wait()


def log_failed_start(log_file: Path, command: str, error: Exception) -> int:
    """Write why a script could not start, and return an exit code for that."""
    with contextlib.suppress(OSError):  # the disk is full; the status has the exit code
        log_file.write_text(f"{command}: {error}\n", encoding="utf-8")
    return COMMAND_NOT_FOUND


def _new_log(log_file: Path) -> BinaryIO:
    """Open an empty log. The previous one is kept next to it, because it may have the traceback of
    a crash. If the disk has no room for a new file, the script's output is dropped.
    """
    with contextlib.suppress(OSError):  # there is no previous log yet
        replace(log_file, log_file.with_name(f"{log_file.name}.1"))
    try:
        log_file.write_bytes(b"")
    except OSError as error:
        if not is_disk_full(error):
            raise
        log.warning("the disk is full, so the script runs without %s", log_file)
        return open(os.devnull, "wb")
    return open_log(log_file)
