"""How much this peer can trust its own timeouts: Lifeguard's local health, with event-loop lag.

An observer that is short of CPU, or cut off, receives messages late and would accuse healthy
neighbours. So it watches for three signs of its own trouble: its event loop ran later than planned,
others suspected it although it is alive, or most of its neighbours fell silent at once. The first
two multiply its timeouts by a growing factor, which falls with each heartbeat interval without
trouble. The third pauses its accusations of silence.

A process that shares its core with many others never stalls for long, but every pass of its event
loop is slow, and a message needs many passes. So the usual lag also gives an estimate of the
round-trip time. The timeouts are based on it if it is longer than the configured round-trip time
(`overlay.timing`).

Source: Dadgar, Phillips & Currey, "Lifeguard: Local Health Awareness for More Accurate Failure
Detection", DSN-W 2018, section IV-A (the multiplier; S = 8 there and in memberlist). That paper
counts missed probe answers; the lag of the event loop measures the same problem directly.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field

# The highest score, Lifeguard's S.
WORST = 8
# An event-loop lag of at least this fraction of a heartbeat interval is a sign of overload. That
# time does not count as silence of a neighbour.
HELD_UP_FRACTION = 0.5
# Receiving a message and sending its answer takes about this many passes of the event loop, through
# TLS, websocket and queues. A timer is late by about one pass.
PASSES = 10
LATENESS_GAIN = 1 / 8  # as for TCP's smoothed round-trip time (RFC 6298)


@dataclass(slots=True)
class LocalHealth:
    """The signs of this peer's own trouble."""

    heartbeat_s: float
    memory_s: float  # silences within this time are one series; also the length of the pause
    score: int = 0  # 0 means healthy, and WORST means that this process barely runs
    hold_until: float = -math.inf  # no neighbour counts as silent before this time
    trip_s: float = 0.0  # how long this process needs to answer a message
    # Whether there was trouble in the current heartbeat interval.
    _troubled: bool = False
    # The times at which neighbours have recently fallen silent.
    _silences: list[float] = field(default_factory=list)
    # Whether the current series of silences has already caused a pause.
    _has_held: bool = False

    @property
    def patience(self) -> int:
        """The factor for the silence and suspicion timeouts: 1 to WORST + 1."""
        return 1 + self.score

    def is_held_up(self, late_s: float) -> bool:
        """Whether this lag of the event loop is a stall of this process rather than jitter."""
        return late_s >= HELD_UP_FRACTION * self.heartbeat_s

    def woke(self, late_s: float) -> None:
        """Update `trip_s` after a timer has run `late_s` late. For a stall, call `lagged`."""
        self.trip_s += LATENESS_GAIN * (PASSES * late_s - self.trip_s)

    def lagged(self, late_s: float) -> None:
        """The event loop ran `late_s` late: add one point, and one for each missed heartbeat."""
        self._worsen(1 + int(late_s / self.heartbeat_s))

    def doubted(self) -> None:
        """Others suspected this peer, and it had to refute the suspicion."""
        self._worsen(1)

    def is_it_me(self, links: int, now: float) -> bool:
        """Note that one of this peer's `links` neighbours has fallen silent. Returns whether the
        fault is probably at this peer, because most neighbours (at least two) have fallen silent.

        In that case, no neighbour counts as silent for `memory_s`. This pause happens only once: if
        the silence lasts, the neighbours have really failed.
        """
        self._silences = [at for at in self._silences if now - at < self.memory_s]
        silent = len(self._silences) + 1
        # The caller closes the link of a silent neighbour, so `links` lacks the earlier ones.
        neighbours = links + len(self._silences)
        if silent == 1:  # a new series begins
            self._has_held = False
        if silent >= 2 and 2 * silent > neighbours and not self._has_held:
            self._has_held = True
            self.hold_until = now + self.memory_s
            self._troubled = True
            return True
        self._silences.append(now)
        return False

    def beat(self) -> None:
        """A heartbeat interval passed: lower the score by one if there was no trouble."""
        if not self._troubled:
            self.score = max(0, self.score - 1)
        self._troubled = False

    def _worsen(self, points: int) -> None:
        self.score = min(WORST, self.score + points)
        self._troubled = True
