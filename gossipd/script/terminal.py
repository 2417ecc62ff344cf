"""Prints gossipd's messages in a training script's terminal, among them why the script waits."""

from __future__ import annotations

import math
import sys
import time

from gossipd.printable import printable_lines
from gossipd.system.output import write_or_drop

# The pause between two polls grows from FIRST_POLL_S to MAX_POLL_S. It begins short, because most
# waits are between two runs, and end within a moment.
FIRST_POLL_S = 0.02
MAX_POLL_S = 0.3
QUIET_S = 1.0  # a shorter wait is not worth a line

_is_first_process = True


def is_first_process() -> bool:
    """Whether this is the first process of torch.distributed, or the only one. After the script
    has destroyed its process group, the last answer holds."""
    global _is_first_process
    distributed = getattr(sys.modules.get("torch"), "distributed", None)
    if distributed is not None and distributed.is_available() and distributed.is_initialized():
        _is_first_process = distributed.get_rank() == 0
    return _is_first_process


def say(text: str) -> None:
    """Print a line for the script's owner to standard error, in the first process only. A line that
    cannot be written is dropped, so that it never ends the script."""
    if is_first_process():
        write_or_drop(sys.stderr, f"gossipd: {text}\n")


class Waiting:
    """One wait of a script that polls its daemon."""

    def __init__(self) -> None:
        self._poll_s = FIRST_POLL_S
        self._reason = ""
        self._say_at = math.inf
        self._said: set[str] = set()

    def pause(self, reason: str) -> None:
        """Note the reason for waiting, and sleep until the next poll."""
        self.note(reason)
        time.sleep(self._poll_s)
        self._poll_s = min(1.2 * self._poll_s, MAX_POLL_S)

    def note(self, reason: str) -> None:
        """Print a reason once, after it has lasted for QUIET_S."""
        now = time.monotonic()
        if reason != self._reason:
            self._reason = reason
            self._say_at = now + QUIET_S
        elif now >= self._say_at and reason not in self._said:
            self._said.add(reason)
            say(f"waiting: {printable_lines(reason)}")
