"""Shows the steps of `gossipd demo`, and how far its training has come.

On a terminal, the progress is one line with a bar, which is redrawn in place below the steps. Any
other output gets one plain line for each quarter of the rounds, however long they take.
"""

from __future__ import annotations

import os
import shutil
import statistics
import sys
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING

from cli.tables import percent
from gossipd.printable import unescaped
from gossipd.system.output import print_or_drop, write_or_drop

if TYPE_CHECKING:
    from gossipd.api.training import TrainProgress

BAR_WIDTH = 20
PLAIN_LINES = 4
ERASE_LINE = "\r\x1b[K"


class Progress:
    """The display of a run on standard output. With `quiet`, it prints nothing."""

    def __init__(self, rounds: int, *, quiet: bool) -> None:
        self._rounds = max(rounds, 1)
        self._quiet = quiet
        self._in_place = not quiet and sys.stdout.isatty() and os.environ.get("TERM") != "dumb"
        self._began = time.monotonic()
        self._plain_lines = 0  # how many quarters of the rounds have been reported

    def say(self, text: str) -> None:
        """Print a line that is not erased later, with the time since the start."""
        if not self._quiet:
            self.erase()
            print_or_drop(sys.stdout, f"[{time.monotonic() - self._began:5.1f} s] {text}")

    def show(self, trainings: Sequence[TrainProgress]) -> None:
        """Show the round of the slowest peer, and the mean accuracy. `trainings` has each peer's
        answer to `train.status`.
        """
        # A new peer is in round 0 until it has a model: it must not set the bar back.
        started = [train for train in trainings if train.get("round")]
        done = min((train["round"] for train in started), default=0)
        accuracies = [train.get("accuracy_after") for train in started]
        scores = [accuracy for accuracy in accuracies if accuracy is not None]
        text = f"round {done} of {self._rounds}, {len(started)} peers"
        if not started:
            text = "the peers load PyTorch and their data"
        elif scores:
            text += f", accuracy {percent(statistics.fmean(scores))}"
        if self._in_place:
            bar = "#" * (BAR_WIDTH * done // self._rounds)
            self.erase()
            # A line that wraps could not be erased.
            line = f"[{bar:.<{BAR_WIDTH}}] {text}"[: shutil.get_terminal_size().columns - 1]
            write_or_drop(sys.stdout, line)
        elif (due := PLAIN_LINES * done // self._rounds) > self._plain_lines:
            self._plain_lines = due
            self.say(text)

    def erase(self) -> None:
        """Remove the bar, so that other text can follow."""
        if self._in_place:
            write_or_drop(unescaped(sys.stdout), ERASE_LINE)
