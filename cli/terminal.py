"""Output for terminals only: colours, and the elapsed time of slow work."""

from __future__ import annotations

import contextlib
import os
import sys
import threading
import time
from collections.abc import Iterator

from gossipd.printable import unescaped

COLOURS = {"good": "32", "attention": "33", "problem": "31"}  # SGR parameters, ECMA-48
# The elapsed time is first shown after this many seconds, and then updated at this interval.
PATIENCE_S = 1.0


def painted(text: str, tone: str) -> str:
    """Colour a text for a `tone`, which is a key of COLOURS. The text stays plain for another tone,
    if the output is no terminal or is escaped, or if $NO_COLOR is set (https://no-color.org).
    """
    code = COLOURS.get(tone)
    is_plain = os.environ.get("NO_COLOR") or os.environ.get("TERM") == "dumb"
    is_escaped = unescaped(sys.stdout) is not sys.stdout
    if code is None or is_plain or is_escaped or not sys.stdout.isatty():
        return text
    return f"\x1b[{code}m{text}\x1b[0m"


@contextlib.contextmanager
def elapsed(doing: str) -> Iterator[None]:
    """While the block runs, show the word `doing` and the elapsed seconds on a terminal."""
    if not sys.stderr.isatty():
        yield
        return
    done = threading.Event()
    began = time.monotonic()
    screen = unescaped(sys.stderr)

    def show() -> None:
        shown = ""
        while not done.wait(PATIENCE_S):
            shown = f"{doing}: {time.monotonic() - began:.0f} s"
            print(f"\r{shown}", end="", file=screen, flush=True)
        if shown:
            print("\r" + " " * len(shown) + "\r", end="", file=screen, flush=True)

    thread = threading.Thread(target=show, daemon=True)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()
