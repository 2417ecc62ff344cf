"""Reads a file in a binary format in a child process whose memory is limited.

A few kilobytes of such a file, for example a workbook, can ask for any amount of memory. The
libraries that read it abort their process if they get no memory, or if the file is damaged. Only a
limit on the whole process works for all of them.

The parent calls `answer_of`, and the child's module calls `serve`. The child gets the file as its
standard input, and writes its answer as msgpack. Nothing here needs numpy.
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

# Exit codes of the child.
REFUSED = 3
NO_MEMORY = 4

NO_MEMORY_IN_RUST = b"memory allocation of"  # what a Rust library prints when it runs out of memory
# Environment variables for the child.
SETTINGS = {"RUST_BACKTRACE": "0", "PYTHONIOENCODING": "utf-8:replace", "OPENBLAS_NUM_THREADS": "1"}


class Refused(ValueError):
    """The child has refused the file. The message says why, and what to do."""


class ReaderFailed(Exception):
    """The child has ended without an answer. The message is the last line of its standard error."""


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
    """In the child: limit the memory, and answer with `read(file, allowed_bytes, *arguments)`. If
    that raises Refused, its message goes to standard error as JSON. Returns the exit code."""
    allowed, *arguments = sys.argv[1:]
    file: IO[bytes] = sys.stdin.buffer
    # Readers need to seek, so copy a pipe into memory. `seekable()` is true for pipes on Windows.
    if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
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
    """Shorten a library's error to one line, for a message."""
    return f"{' '.join(str(reason).split()):.200}"
