"""Measures this peer's times for the plan, and the limits that its turns set for all members.

A turn includes the wait for all partners. So if a turn took 10 s, no partner's steps or transfer
can have taken longer. A `Witness` holds such limits. The members use them to detect a partner that
reports an invented slowness (`learner.job.member_state`).
"""

from __future__ import annotations

from collections import deque
from statistics import median_high, median_low

from daemon.job.exchange.measurements.line_rates import KEPT, SHORTEST_S
from daemon.job.exchange.measurements.work_time import WorkTime
from learner.job.member_state import Witness
from learner.job.planning import Owner
from learner.protocol.messages import LocalDone


class OwnTimes:
    """The recent times of one run, in seconds."""

    def __init__(self) -> None:
        self._steps_s: deque[float] = deque(maxlen=KEPT)  # the time of one round's steps
        self._work = WorkTime()  # for compressed messages
        self._whole_work = WorkTime()
        self._turns: deque[Witness] = deque(maxlen=KEPT)
        self._speeds: deque[float] = deque(maxlen=KEPT)
        self.turn_began = 0.0
        self.follows_plan = False  # whether the learner can take turns with a span and an overlap
        self.can_stream = False  # whether it can take them in legs
        self.max_partners: int | None = None  # whose whole models fit into its memory

    @property
    def speed(self) -> float:
        """As in `learner.slices.history.Report`."""
        return median_high(self._speeds or [0.0])

    def begin_turn(self, now: float) -> None:
        """Start the clock of a turn, before its links and steps."""
        self.turn_began = now

    def on_sliced(self, *, bits: float, waited_s: float) -> None:
        """Record a sliced exchange, in which no member has sent fewer than `bits`."""
        self._speeds.append(bits / max(waited_s, SHORTEST_S))

    def on_steps(self, done: LocalDone, span: float) -> None:
        """Record the steps of a turn with `span` rounds. Forget them all if the script has
        ended."""
        self.follows_plan = done.follows_plan
        self.can_stream = done.can_stream
        self.max_partners = done.max_partners
        if done.steps:
            self._steps_s.append((done.step_s * done.steps or done.seconds) / span)
        elif done.ended:
            self._steps_s.clear()

    def on_work(self, seconds: float, *, is_compressed: bool) -> None:
        """Record the time for encoding and mixing."""
        if is_compressed:
            self._work.add(seconds)
            self._whole_work.on_unused()
        else:
            self._whole_work.add(seconds)
            self._work.on_unused()
            self._speeds.clear()  # the next history may have other lines

    def on_turn(self, seconds: float, smallest_bytes: int) -> None:
        """Record a turn with its exchange, and the size of the exchange's smallest message."""
        self._turns.append(Witness(seconds, smallest_bytes / max(seconds, SHORTEST_S)))

    def witness(self, turn_s: float) -> Witness:
        """Return the longest time and the lowest rate of the recent turns. The current turn has
        lasted `turn_s` so far."""
        return Witness(
            max([turn_s, *self._steps_s, *(turn.max_s for turn in self._turns)]),
            min((turn.min_rate for turn in self._turns), default=0.0),
        )

    def witness_at(self, now: float) -> Witness:
        """Like `witness`, for the turn of `begin_turn`."""
        return self.witness(now - self.turn_began)

    def within(self, witness: Witness) -> Owner:
        """Return the times for the plan, with the work times capped by `witness`. A work time may
        stem from an older and slower turn, and the partners would then take it as invented."""
        return Owner(
            median_low(self._steps_s or [0.0]),
            min(self._work.seconds, witness.max_s),
            whole_work_s=min(self._whole_work.seconds, witness.max_s),
        )
