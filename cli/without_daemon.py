"""Lets a command of gossipctl work from the data directory while no daemon runs.

The command itself needs no change. It gets the address of a child process (`daemon.reader`) that
reads the data directory and answers in the daemon's place. That process ends with the command.

Rules kept here:
- a daemon that answers is always asked;
- a daemon at another address (--url, or --socket without a data directory) has no substitute: this
  machine's directory may be another peer's.
"""

from __future__ import annotations

import argparse
import functools
import os
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from daemon.reader_process import open_reader_process, unreadable
from gossipd.client import MAX_TIMEOUT_S, UNREACHABLE, ControlError, Target, data_dir_of

Run = Callable[[Target, argparse.Namespace], None]

# How long to wait for a daemon that is starting or stopping: it holds the directory's lock, but
# does not answer.
HOLDER_S = 10.0
POLL_S = 0.1


def also_without_daemon(run: Run) -> Run:
    """Wrap a command, so that it reads the data directory if no daemon runs."""

    @functools.wraps(run)
    def either(target: Target, arguments: argparse.Namespace) -> None:
        if (data_dir := local_data_dir(target, arguments)) is None:
            return run(target, arguments)
        with ExitStack() as stack:
            if not _lock_unless_daemon_answers(data_dir, target, stack):
                try:
                    return run(target, arguments)
                except ControlError as error:
                    # After `gossipctl stop`, the daemon may end during the command. Then run the
                    # command again below, on the directory.
                    if error.exit_code != UNREACHABLE or not _lock_unless_daemon_answers(
                        data_dir, target, stack
                    ):
                        raise
            print(f"gossipctl: no daemon runs; reading {data_dir}", file=sys.stderr)
            socket = stack.enter_context(open_reader_process(data_dir))
            # A checkpoint is loaded by a new process, which takes long on a busy machine.
            timeout_s = arguments.timeout or MAX_TIMEOUT_S
            return run(target._replace(socket_path=socket, timeout_s=timeout_s), arguments)

    return either


def local_data_dir(target: Target, arguments: argparse.Namespace) -> Path | None:
    """Return the data directory of the target's daemon; None if it is not known to be on this
    machine."""
    folder = data_dir_of(arguments.data_dir)
    # The folder is the daemon's if the user has named it, or if the target's socket lies in it.
    # --socket overrides a folder that only the environment names.
    is_named = arguments.data_dir or (os.environ.get("GOSSIPD_DATA_DIR") and not arguments.socket)
    has_socket = target.socket_path.absolute() == folder.absolute() / "control.sock"
    is_meant = not target.url and (is_named or has_socket)
    return folder.absolute() if is_meant and os.path.isfile(folder / "state.db") else None


def _lock_unless_daemon_answers(data_dir: Path, target: Target, stack: ExitStack) -> bool:
    """Lock the directory until `stack` ends, so that no daemon can start in it, and return True. If
    a daemon answers, return False instead. Raises ControlError.
    """
    from daemon.storage.lock import AlreadyRunning, reading  # imported here: --help does not wait

    until = time.monotonic() + min(HOLDER_S, target.timeout_s)
    while not _answers(target):
        try:
            stack.enter_context(reading(data_dir))
        except AlreadyRunning as error:
            if time.monotonic() >= until:
                raise ControlError(
                    UNREACHABLE,
                    f"{error}, which does not answer at {target.socket_path}; if it starts or"
                    " stops, try again; if it has another socket, name that with --socket",
                ) from None
            time.sleep(POLL_S)
        except OSError as error:
            raise unreadable(data_dir, error) from None
        else:
            return True
    return False


def _answers(target: Target) -> bool:
    try:
        target.connect().close()
    except ControlError as error:
        return error.exit_code != UNREACHABLE  # the command itself reports other errors
    return True
