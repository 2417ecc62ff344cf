"""Run the reader of a binary format in a process of its own, whose memory is limited.

A few kilobytes of such a file can ask for any amount of memory, and the libraries end their process
if they get none, or if the file is damaged. Only a limit from outside holds for all of them.

The file is the process's standard input; its answer is msgpack. Nothing here needs numpy.
"""

from __future__ import annotations

import contextlib
import io
import json
import os
import stat
import sys
from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path
from typing import IO, Any

import msgpack
import msgspec

from gossipd.launch import module_command
from gossipd.messages import Message
from gossipd.system import machine, processes

# Exit codes of the reader's process.
REFUSED = 3
NO_MEMORY = 4

NO_MEMORY_IN_RUST = b"memory allocation of"
SETTINGS = {"RUST_BACKTRACE": "0", "PYTHONIOENCODING": "utf-8:replace", "OPENBLAS_NUM_THREADS": "1"}


class Refused(ValueError):
    """The message says why, and what to do."""


class ReaderFailed(Exception):
    """The process has ended without an answer; the message is its last line."""


def answer_of(module: str, file: Path | bytes, allowed_bytes: int, *arguments: str) -> Any:
    """Run `module` on a file and return its answer. The module must call `serve`. Raises Refused,
    ReaderFailed, MemoryError, OSError."""
    command = [*module_command(module), str(allowed_bytes), *arguments]
    with file.open("rb") if isinstance(file, Path) else contextlib.nullcontext() as opened:
        done = processes.run(
            command,
            stdin=opened,
            input=file if isinstance(file, bytes) else None,
            capture_output=True,
            env={**os.environ, **SETTINGS},
        )
    if done.returncode == 0:
        return msgpack.unpackb(done.stdout)
    if done.returncode == NO_MEMORY or NO_MEMORY_IN_RUST in done.stderr:
        raise MemoryError
    last_line = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
    if done.returncode == REFUSED:
        raise Refused(msgspec.convert(json.loads(last_line), Message))
    raise ReaderFailed(last_line or f"its reader ended with {done.returncode}")


def serve(read: Callable[..., Any]) -> int:
    """Write what `read(file, allowed_bytes, *arguments)` returns to standard output, or one line to
    standard error. Returns the exit code."""
    allowed, *arguments = sys.argv[1:]
    file: IO[bytes] = sys.stdin.buffer
    if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):  # Windows calls a pipe seekable
        file = io.BytesIO(file.read())
    machine.limit_own_memory(int(allowed), exit_code=NO_MEMORY)
    try:
        sys.stdout.buffer.write(msgpack.packb(read(file, int(allowed), *arguments)))
    except MemoryError:
        return NO_MEMORY
    except Refused as error:
        print(json.dumps(asdict(Message.of(error))), file=sys.stderr)
        return REFUSED
    return 0


def in_one_line(reason: object) -> str:
    """A library's error, for a message."""
    return f"{' '.join(str(reason).split()):.200}"
