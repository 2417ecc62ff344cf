"""Writes the messages and the progress of a launcher to the standard error output.

On a terminal, the progress is a bar in the last row. Any other output gets a plain line from time
to time. All text is escaped here, because names and reasons come from other peers.
"""

from __future__ import annotations

import contextlib
import os
import re
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from gossipd.printable import printable, printable_lines, unescaped
from gossipd.system.status_line import StatusLine, open_status_line

BAR_WIDTH = 16
# Without a terminal, a run's rounds are divided into stages. Each stage gets one line for its
# training, and one for each kind of wait.
STAGES = 10
MIN_PAUSE_S = 10.0  # the least time between two lines, and the shortest wait that gets one
MAX_PAUSE_S = 1800.0  # a line is repeated after this time, to show that a long run is still alive
# A warning that repeats is shown again after this time, as in the daemon's log.
REPEAT_S = 600.0


@dataclass(frozen=True, slots=True)
class Progress:
    """How far a training run has come."""

    run: str = ""  # its name
    # The completed fraction, from 0 to 1; None before the first round.
    fraction: float | None = None
    # Numbers as text, such as the round and the loss.
    figures: str = ""
    # What the peer waits for; '' while it trains.
    wait: str = ""

    def text(self, *, with_bar: bool) -> str:
        """Format the progress as one line."""
        words = [f"{self.run}:"] if self.run else []
        if with_bar and self.fraction is not None:
            filled = "#" * int(BAR_WIDTH * min(self.fraction, 1.0))
            words.append(f"[{filled:.<{BAR_WIDTH}}]")
        words.append(", ".join(part for part in (self.figures, self.wait) if part))
        return " ".join(words)


class Display:
    """Prints the messages and the progress of a command. Each message begins with `program`."""

    def __init__(
        self, program: str, line: StatusLine, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._program = program
        self._line = line
        self._clock = clock
        self._warned_at: dict[str, float] = {}
        self._printed_at = clock()
        self._stage = ("", 0)  # the run's name, and the number of its current stage
        self._printed_waits: set[str] = set()  # in this stage; '' stands for training
        self._wait = ""
        self._wait_began_at = clock()

    @property
    def has_bar(self) -> bool:
        """Whether the progress goes to a terminal's last row now."""
        return self._line.is_available()

    def say(self, message: str) -> None:
        """Print a message above the bar, where it stays."""
        self._line.print_above(f"{self._program}: {printable_lines(message)}")

    def warn(self, message: str) -> None:
        """Print a warning, unless it was printed a short time ago."""
        now = self._clock()
        self._warned_at = {text: at for text, at in self._warned_at.items() if now - at < REPEAT_S}
        if message not in self._warned_at:
            self._warned_at[message] = now
            self.say(f"warning: {message}")

    def show(self, progress: Progress) -> None:
        """Draw the bar, or print a line if one is due."""
        if self.has_bar:
            self._line.show(printable(progress.text(with_bar=True)))
            return
        now = self._clock()
        # Remove times such as "30 s" from the text, so that a countdown remains the same wait.
        wait = re.sub(r"\d+ (s|min)\b", "", progress.wait)
        if wait != self._wait:
            self._wait = wait
            self._wait_began_at = now
        if wait and now - self._wait_began_at < MIN_PAUSE_S:
            return
        stage = (progress.run, int(STAGES * (progress.fraction or 0)))
        if stage != self._stage:
            self._stage = stage
            self._printed_waits.clear()
        pause_s = MAX_PAUSE_S if wait in self._printed_waits else MIN_PAUSE_S
        if now - self._printed_at >= pause_s:
            self._printed_at = now
            self._printed_waits.add(wait)
            self.say(progress.text(with_bar=False))


@contextlib.contextmanager
def open_display(program: str) -> Iterator[Display]:
    """Yield the display, and remove its bar at the end of the block."""
    with contextlib.ExitStack() as stack:
        # The bar needs control characters, so bypass the wrapper of stderr that escapes them.
        # stderr is None if it was closed at the program's start.
        stream = unescaped(sys.stderr) or stack.enter_context(
            open(os.devnull, "w", encoding="utf-8")
        )
        yield Display(program, stack.enter_context(open_status_line(stream)))
