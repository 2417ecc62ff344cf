"""Keeps a terminal's last row for a status, while other programs write to the rows above it.

The terminal is told to scroll without that row (DECSTBM of the VT100), as apt does. So a child has
the real terminal, and its output, its input and Ctrl-C need not pass through this process.

Rules kept here:
- each change is a single write that puts the cursor back where it was, so it can happen at any
  time;
- each drawing reserves the row again, because another program may have reset the terminal;
- a process in a shell's background draws nothing, and a suspended process releases the row.
"""

from __future__ import annotations

import contextlib
import os
import signal
import sys
import threading
import unicodedata
from collections.abc import Iterator
from typing import TextIO

from gossipd.system.output import write_or_drop

SAVE_CURSOR = "\x1b7"
RESTORE_CURSOR = "\x1b8"
ERASE_ROW = "\x1b[K"
# Lets all rows scroll again. Setting the scrolling region moves the cursor, so it is restored.
SCROLL_ALL = f"{SAVE_CURSOR}\x1b[r{RESTORE_CURSOR}"
RELEASE = f"{SCROLL_ALL}\x1b[J"  # and erase everything after the cursor
# Down and up again: this scrolls only if the cursor is in the last row.
MAKE_ROOM = "\x1bD\x1b[A"
MIN_ROWS = 3


def is_capable(stream: TextIO | None) -> bool:
    """Check whether a stream is a terminal that can show a status line. On Windows this is always
    false, because it is untested there.
    """
    is_terminal = stream is not None and stream.isatty()
    return is_terminal and os.environ.get("TERM", "dumb") != "dumb" and os.name == "posix"


class StatusLine:
    """The last row of the terminal behind `stream`. Any thread may use it."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self._lock = threading.RLock()  # signal handlers take it too
        self._drawn = ""  # the last escape sequence of `show`; '' while the row is not reserved

    def is_available(self) -> bool:
        """Check whether the row can be drawn now."""
        return self._size() is not None

    def show(self, text: str) -> None:
        """Put printable text into the row, and cut it to the terminal's width."""
        with self._lock:
            if (size := self._size()) is None:
                return
            # `region` lets only the rows above the last one scroll. `row` goes to the last row,
            # resets the colours, and replaces its text. The last column stays empty, so that the
            # text cannot wrap.
            region = f"\x1b[1;{size.lines - 1}r"
            row = f"\x1b[{size.lines};1H\x1b[m{ERASE_ROW}{_cut(text, size.columns - 1)}"
            sequence = f"{SCROLL_ALL}{MAKE_ROOM}{SAVE_CURSOR}{region}{row}{RESTORE_CURSOR}"
            if sequence != self._drawn:
                self._drawn = sequence
                self._write(sequence)

    def print_above(self, text: str) -> None:
        """Print printable text in the scrolling area above the status line. The text begins on a
        new row if another program has left a row unfinished, such as a prompt or a progress bar.
        """
        with self._lock:
            size = self._size()
            # Print one full row of spaces, as zsh's PROMPT_SP does. That wraps to the next row
            # unless the cursor was in the first column.
            new_row = "" if size is None else f"{' ' * size.columns}\r{ERASE_ROW}"
            self._write(f"{new_row}{text}\n")

    def release(self) -> None:
        """Erase the row, and give it back until the next `show`."""
        with self._lock:
            if self._drawn:
                self._drawn = ""
                with contextlib.suppress(OSError):
                    # Not through the stream, whose write a signal handler may have interrupted.
                    os.write(self._stream.fileno(), RELEASE.encode())

    def suspend(self) -> None:
        """Release the row, and suspend the process as Ctrl-Z does. Returns when it continues."""
        if sys.platform != "win32":
            with self._lock:
                self.release()
                handler = signal.signal(signal.SIGTSTP, signal.SIG_DFL)
                signal.raise_signal(signal.SIGTSTP)  # without the handler, this suspends
                signal.signal(signal.SIGTSTP, handler)

    def _size(self) -> os.terminal_size | None:
        """Return the terminal's size; None unless this process may draw on it."""
        if sys.platform != "win32" and is_capable(self._stream):
            with contextlib.suppress(OSError):
                descriptor = self._stream.fileno()
                size = os.get_terminal_size(descriptor)
                is_in_foreground = os.tcgetpgrp(descriptor) == os.getpgrp()
                if is_in_foreground and size.lines >= MIN_ROWS:
                    return size
        return None

    def _write(self, text: str) -> None:
        write_or_drop(self._stream, text)  # the disk may be full, or the terminal gone


@contextlib.contextmanager
def open_status_line(stream: TextIO) -> Iterator[StatusLine]:
    """Yield a `StatusLine`, and release its row at the end of the block. Call this in the main
    thread, because it installs signal handlers.
    """
    line = StatusLine(stream)
    with contextlib.ExitStack() as stack:
        if sys.platform != "win32" and is_capable(stream):
            previous = signal.signal(signal.SIGTSTP, lambda *_: line.suspend())
            stack.callback(signal.signal, signal.SIGTSTP, previous)
            # After the window is resized, the old status may stand in any row below the cursor.
            # `release` erases them all.
            previous = signal.signal(signal.SIGWINCH, lambda *_: line.release())
            stack.callback(signal.signal, signal.SIGWINCH, previous)
        stack.callback(line.release)
        yield line


def _cut(text: str, columns: int) -> str:
    """Return the beginning of a text that fits. Chinese characters take two columns."""
    for index, character in enumerate(text):
        columns -= 2 if unicodedata.east_asian_width(character) in "WF" else 1
        if columns < 0:
            return text[:index]
    return text
