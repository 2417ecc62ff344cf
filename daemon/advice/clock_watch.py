"""Detects that this machine's clock is wrong, and warns the owner.

Certificates, tickets and signed jobs depend on the clock. If it is wrong by a day, the peer loses
its links, and without this warning the owner would not know why.

Rules kept here:
- the clock is compared with the neighbours' clocks (`overlay.membership.clocks`). If it is so far
  behind that no link comes up, it is compared with the start of the peer's own certificate;
- the warning comes only if the clock stays wrong, because NTP may be about to set it.
"""

from __future__ import annotations

import time
from dataclasses import dataclass
from datetime import timedelta

import trio

from daemon.node import Node
from gossipd.api.node import ClockOffset
from gossipd.system import shell
from overlay.membership.clocks import TOLERATED_S

CHECK_S = 10.0
# After this time NTP has set the clock of a machine that has just started.
SETTLED_S = 120.0
SET_CLOCK = f"set it, or have the network set it ({shell.command('set clock')})"


@dataclass(frozen=True, slots=True)
class ClockState:
    """The error of this machine's clock."""

    ahead_s: float | None  # negative if the clock is behind; None if the error is unknown
    difference: str = ""  # the error in words if it is too large; otherwise ''

    @property
    def problem(self) -> str:
        """The difference in words, with advice on how to correct it; '' if the clock is right."""
        return f"{self.difference}: {SET_CLOCK}" if self.difference else ""

    def to_json(self) -> ClockOffset:
        """Return the state as the control API has it."""
        return {"ahead_s": self.ahead_s, "problem": self.problem}


def look_at_clock(node: Node) -> ClockState:
    """Estimate the clock's error. Without neighbours, only a clock that is behind is noticed."""
    ahead_s = node.overlay.clock_ahead_s()
    if ahead_s is None and node.signer is not None:
        early_s = node.signer.certified.begins_at - time.time()
        if early_s > 0:
            text = f"more than {_duration(early_s)} behind, when this peer had no certificate yet"
            return ClockState(-early_s, text)
    if ahead_s is None or abs(ahead_s) <= TOLERATED_S:
        return ClockState(ahead_s)
    direction = "ahead of" if ahead_s > 0 else "behind"
    text = f"{_duration(abs(ahead_s))} {direction} the clocks of its neighbours"
    return ClockState(ahead_s, text)


async def watch_clock(node: Node) -> None:
    """Warn once for each period in which the clock is wrong. Runs until cancelled."""
    wrong_since = None
    warned = False
    while True:
        state = look_at_clock(node)
        now = trio.current_time()
        if state.problem:
            wrong_since = now if wrong_since is None else wrong_since
            if not warned and now - wrong_since >= SETTLED_S:
                warned = True
                reason = f"this machine's clock is {state.problem}"
                node.report("clock.wrong", {"ahead_s": state.ahead_s, "reason": reason})
        elif state.ahead_s is not None:
            wrong_since = None
            warned = False
        await trio.sleep(CHECK_S)


def _duration(seconds: float) -> str:
    """Format a duration, rounded to minutes.

    Seconds would be misleading: clocks are compared by messages, which take time and carry only
    whole seconds.
    """
    return str(timedelta(minutes=round(seconds / 60)))
