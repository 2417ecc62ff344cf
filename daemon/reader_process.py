"""Starts and ends `daemon.reader`, through which `gossipctl` reads results without a daemon."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from gossipd.client import REFUSED, ControlError
from gossipd.launch import module_command

# How long the process may take to end before it is killed.
END_S = 5.0


@contextmanager
def open_reader_process(
    data_dir: Path, environment: dict[str, str] | None = None
) -> Iterator[Path]:
    """Start a process that reads the directory, and yield the path of its API socket. The process
    ends with the block. Raises ControlError.
    """
    import subprocess  # imported here, because few commands need these modules
    import tempfile

    from gossipd.system import files, processes

    with ExitStack() as stack:
        try:
            folder = tempfile.mkdtemp(prefix="gossipctl-")
            stack.callback(files.remove_tree, Path(folder))
            process = processes.start(
                [*module_command("daemon.reader"), str(data_dir), folder],
                env=environment,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                kind=processes.Kind.APART,  # ctrl-C reaches only the command
            )
        except OSError as error:
            raise unreadable(data_dir, error) from None
        stack.enter_context(process)
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            greeting = json.loads(process.stdout.readline() or "{}")
            if "socket" not in greeting:
                raise unreadable(
                    data_dir, greeting.get("error", "the process that reads it has ended")
                )
            yield Path(greeting["socket"])
        finally:
            # Closing its standard input tells the process to end.
            process.stdin.close()
            try:
                process.wait(END_S)
            except subprocess.TimeoutExpired:
                process.kill()


def unreadable(data_dir: Path, reason: object) -> ControlError:
    """Make the error for a data directory that cannot be read."""
    return ControlError(REFUSED, f"cannot read {data_dir}: {reason}")
