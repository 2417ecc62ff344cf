"""What a training script's owner reads in the script's terminal."""

from __future__ import annotations

import sys
import time

# Most waits are those between two runs, and end within a moment. So polls begin quickly.
FIRST_POLL_S = 0.02
MAX_POLL_S = 0.3
QUIET_S = 1.0  # a shorter wait is not worth a line


def say(text: str) -> None:
    """Print a line for the script's owner to standard error."""
    print(f"gossipd: {text}", file=sys.stderr, flush=True)


class Waiting:
    """One wait of a script that polls its daemon."""

    def __init__(self) -> None:
        self._began = time.monotonic()
        self._poll_s = FIRST_POLL_S
        self._last_reason = ""

    def pause(self, reason: str) -> None:
        """Sleep until the next poll, and say why if that is new."""
        if reason != self._last_reason and time.monotonic() - self._began > QUIET_S:
            self._last_reason = reason
            say(f"waiting: {reason}")
        time.sleep(self._poll_s)
        self._poll_s = min(1.2 * self._poll_s, MAX_POLL_S)
