"""Pause long work between two batches, so that other commands need not wait for a whole round.

The learner has one thread, so it cannot answer them while it works.
"""

from __future__ import annotations

import time
from collections.abc import Callable

from learner.protocol.messages import Working

# Tells the daemon how far the work is, answers its commands, and returns when the work may go on.
Pause = Callable[[Working], None]
# The longest that another command waits, if one batch is not longer. Shorter intervals cost more
# than they gain: each pause is an exchange with the daemon of just under a millisecond.
PAUSE_EVERY_S = 0.2


class Pauses:
    """Decides when the current command pauses, and measures how long it has worked."""

    def __init__(self, pause: Pause) -> None:
        self._tell_daemon = pause
        self.is_paused = False  # whether a long command is under way, while another is answered
        self._began = self._last_pause = self._paused_s = 0.0

    def begin_work(self) -> None:
        """Restart `worked_s` and the wait for the next pause, because a long command begins."""
        self._began = self._last_pause = time.perf_counter()
        self._paused_s = 0.0

    def pause_if_due(self, round: int, steps_done: int, steps: int) -> None:
        """Pause if the last pause was at least PAUSE_EVERY_S ago."""
        now = time.perf_counter()
        if now - self._last_pause < PAUSE_EVERY_S:
            return
        self._pause(Working(round, steps_done, steps))
        self._last_pause = time.perf_counter()
        self._paused_s += self._last_pause - now

    def for_features(self, done: int, total: int, left_s: float | None) -> None:
        """Pause now, and tell the daemon for how many records the features are computed."""
        self._pause(Working(0, done, total, left_s=left_s))

    def wait_for_script(self, reason: str, refusal: str) -> None:
        """Pause now, and tell the daemon why the learner waits for the training script."""
        self._pause(Working(0, 0, 0, reason, refusal=refusal))

    def _pause(self, working: Working) -> None:
        self.is_paused = True
        try:
            self._tell_daemon(working)
        finally:
            self.is_paused = False

    @property
    def worked_s(self) -> float:
        """Seconds since `begin_work`, without the pauses between batches."""
        return time.perf_counter() - self._began - self._paused_s
