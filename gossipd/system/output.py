"""Writes text whose loss must not end a program, such as a message beside a training script."""

from __future__ import annotations

import contextlib
import io
import os
from typing import TextIO

from gossipd.printable import printable_lines, unescaped


def write_or_drop(stream: TextIO | None, text: str) -> None:
    """Write text at once. Drop it if the disk is full, or the stream or its reader is gone.

    The text bypasses the buffer of an ordinary stream. There it would stay after a failure, and
    Python's last flush would fail too, and change the program's exit code to 120.
    """
    if stream is None:  # it was closed at the program's start
        return
    with contextlib.suppress(OSError, ValueError):  # ValueError: the program has closed it
        # Other kinds of stream, such as a notebook's, do more than write to their file.
        if type(stream) is io.TextIOWrapper and isinstance(stream.buffer, io.BufferedWriter):
            stream.flush()  # keeps the order
            data = text.replace("\n", os.linesep).encode(stream.encoding, "backslashreplace")
            while data and (written := stream.buffer.raw.write(data)):
                data = data[written:]
        else:
            stream.write(text)
            stream.flush()


def print_or_drop(stream: TextIO | None, line: str) -> None:
    """Like `write_or_drop`, for a line of a command whose output is escaped (`escape_output`)."""
    write_or_drop(stream and unescaped(stream), f"{printable_lines(line)}\n")
