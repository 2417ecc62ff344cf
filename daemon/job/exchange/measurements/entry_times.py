"""Turns the times of a history's entries into those of one exchange of the whole model.

The fragments of a streamed model differ in their bytes, so their mean over a turn counts. The plan
adds the latency for each fragment itself, and so gets their waits without it.
"""

from __future__ import annotations

from statistics import fmean

from daemon.job.exchange.measurements.own_times import OwnTimes
from daemon.job.state.group import Group
from learner.slices.history import Head

COMMANDS_S = 0.01  # what the learner's commands for an entry take beside their work


class EntryTimes:
    """Collects a turn's times for `OwnTimes`."""

    def __init__(self, overlay: Group, times: OwnTimes) -> None:
        self._overlay = overlay
        self._times = times
        self._round_trips_s: dict[str, float] = {}  # by neighbour
        self._work_s: list[float] = []
        self._waits: list[tuple[float, float]] = []  # bits and seconds

    def latency_s(self) -> float:
        """Estimate what an entry takes without any bytes: its two hops make a round trip. A link's
        shortest one counts, because the others include the queue of this run's own transfers."""
        measured = {peer: link.round_trip_s() for peer, link in self._overlay.links.items()}
        self._round_trips_s = {
            peer: min(seconds, self._round_trips_s.get(peer, seconds))
            for peer, seconds in measured.items()
            if seconds is not None
        }
        return COMMANDS_S + max(self._round_trips_s.values(), default=0.0)

    def add_work(self, head: Head, seconds: float) -> None:
        """Note the learner's time for the entry that has followed `head`."""
        self._work_s.append(head.fragment.count * seconds)

    def add_wait(self, head: Head, *, bits: float, waited_s: float) -> None:
        """Note the wait for an entry in which no member has sent fewer than `bits`."""
        if head.stream is not None:
            waited_s = max(waited_s - self.latency_s(), waited_s / 2)
        self._waits.append((bits, head.fragment.count * waited_s))

    def end_turn(self) -> None:
        """Record the means."""
        if self._work_s:
            self._times.on_work(fmean(self._work_s), is_compressed=True)
        if self._waits:
            bits, waited_s = map(fmean, zip(*self._waits, strict=True))
            self._times.on_sliced(bits=bits, waited_s=waited_s)
        self._work_s = []
        self._waits = []
