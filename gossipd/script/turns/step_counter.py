"""Counts a script's optimizer steps, and decides when a turn has enough of them.

A turn has a fixed number of steps, or ends by the clock. Borrowing keeps the run's total of steps
as the script expects it. For example, `per_turn` is 10, and the guard extends a turn until `taken`
is 13. The next turn begins with `borrowed` = 3, and is complete when `taken` is 7.

In a streamed turn, each leg counts as a turn here.
"""

from __future__ import annotations

import math

from gossipd.script.hooks.optimizers import Optimizers
from gossipd.script.optimization.by_clock import Deadline
from gossipd.script.processes.ranks import Ranks
from gossipd.script.transport.requests import Turn


class StepCounter:
    """The steps of the current turn."""

    def __init__(self, optimizers: Optimizers | None, ranks: Ranks) -> None:
        self.taken = 0
        """The steps since the weights were last offered to the learner."""
        self.per_round = 1
        """The job's steps in a round. If turns end by the clock, learning rate schedules still
        count this many steps for each round.
        """
        self.per_turn = 1
        """`per_round` times the turn's span, or the steps of a leg."""
        self.in_earlier_legs = 0
        self.in_later_legs = 0
        self._has_had_leg = False  # if so, an overlap may have been longer than the next turn
        self.borrowed = 0
        """The steps that earlier turns have borrowed from this turn and later ones."""
        self.is_extended = False
        """Whether the guard has kept this turn open beyond its end."""
        self._optimizers = optimizers
        self._ranks = ranks
        self._deadline: Deadline | None = None

    @property
    def is_by_clock(self) -> bool:
        """Whether the clock ends the turn."""
        return self._deadline is not None

    def begin_turn(self, turn: Turn) -> None:
        """Take the length of a turn, or of its leg."""
        self.per_round = turn.steps
        self.per_turn = turn.total_steps if turn.leg is None else turn.leg.steps
        self.in_earlier_legs = 0 if turn.leg is None else turn.leg.first_step
        self.in_later_legs = turn.total_steps - self.in_earlier_legs - self.per_turn
        self._has_had_leg |= turn.leg is not None

    def start_clock(self, seconds: float) -> None:
        """End the turn `seconds` from now. If `seconds` is 0, end it after `per_turn` steps."""
        self._deadline = Deadline(seconds, self._ranks) if seconds else None

    def is_turn_complete(self) -> bool:
        """Check whether the turn has enough steps. Steps that GradScaler has skipped do not count.
        All processes of torch.distributed must call this.
        """
        needed = 1 if self.is_by_clock else self.per_turn - self.borrowed
        if self.taken < needed:
            return False
        if self._deadline is not None and not self._deadline.is_over(self.taken):
            return False
        # Reading the number of skipped steps waits for the GPU, so it comes last.
        if self._optimizers is not None:
            self.taken -= self._optimizers.take_skipped()
        return self.taken >= needed

    def position_in_turn(self) -> int:
        """Return how many steps of the turn count as done, including the borrowed ones."""
        if self._lends:
            return self.in_earlier_legs + self.borrowed + self.taken
        return min(self.taken, self.per_turn)

    def steps_left(self, later_rounds: int, *, is_complete: bool) -> tuple[int, float]:
        """Return the steps that remain in the turn and in the whole run. They are negative beyond
        the regular end. `later_rounds` is the number of rounds after this turn, and
        `is_complete` is the result of `is_turn_complete`.
        """
        if self._deadline is not None:
            # By the clock, the remaining steps are unknown: 1 stands for "at least one".
            in_turn = -self._deadline.steps_beyond(self.taken) if is_complete else 1
            return in_turn, math.inf
        in_turn = self.per_turn - self.borrowed - self.taken
        return in_turn, in_turn + self.in_later_legs + later_rounds * self.per_round

    @property
    def _lends(self) -> bool:
        """Whether steps beyond this turn's end count for the next one."""
        return self.is_extended or self.borrowed > 0 or self._has_had_leg

    def end_turn(self, *, is_leg: bool) -> None:
        """Count from 0 again, and carry the extra steps over to the next turn."""
        if is_leg:
            self.in_earlier_legs += self.per_turn
        if not self.is_by_clock and self._lends:
            self.borrowed = max(0, self.borrowed + self.taken - self.per_turn)
        self.is_extended = False
        self.taken = 0

    def forget_borrowed(self) -> None:
        """Give the next turns their full length."""
        self.borrowed = 0
        self.in_earlier_legs = 0
        self.is_extended = False
