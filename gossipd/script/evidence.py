"""Decides from a script's losses whether its steps have made the model worse.

This is the logic of the *guard*, which then returns to the last good model
(`gossipd.script.outliers`). A *turn* is the script's local training in one round. A *jump* is a
loss far above the recent ones. The *suspected* model is the current one, after the jump.

Theory of operation. A jump in the loss does not prove harm. A bad record, a rare reward, a change
of data and a restart of the learning rate all cause one. An *inquiry* tells them apart:

1. watch: training goes on for a few steps. If the loss is as before, the jump has done no harm;
2. compare: the script takes a step from the last good model. If that is no better on the new
   batches, the data have changed. If its next step makes it as bad, the learning rate is the cause;
3. confirm: the suspected model gets one more batch, because the batches of step 1 may have been
   hard ones. If it is still worse, that is evidence.

Rules kept here:
- no tensors and no I/O: losses in, a stage out;
- only step 2 costs a healthy script steps. It is tried twice, because it may meet a bad record too;
- a loss that has been 0 or negative may not measure an error: that of a policy gradient rises with
  the reward. Then a rise counts only if it is far from the jump, which further rewards are not;
- a hard example or a rare class may raise a converged loss many times, and has to be learnt all the
  same. So a rise counts only if it, or the jump, is large for an untrained model too;
- a class weight makes that jump large, and losing every such batch would cost the run its result.
  So if a jump *recurs* that a weight can explain, only the rise counts.
"""

from __future__ import annotations

import enum
import math
from collections import deque
from collections.abc import Sequence
from statistics import median

# A value is suspicious if it exceeds the recent ones by this factor. A smaller factor catches
# smaller accidents, and opens more inquiries.
JUMP = 10.0
# Values that differ by more than this factor come from different kinds of batches. A guess: the
# batches of one kind stay well within it, and a code such as 999 among values near 1 does not.
MAX_RATIO = 30.0
# The usual norm for clipping, and about the loss of an untrained model.
MIN_SCALE = 1.0
# The largest loss or gradient norm that a class weight explains. A guess: a balanced class that is
# in one of n batches causes a few times n. A larger value lets more bad records pass.
MAX_WEIGHTED = 1000.0
# An update of this share of the weights' norm can ruin a model.
GROSS_CHANGE = 0.1
# Enough to know the noise of a loss, and too few to remember the beginning of a run for long.
RECENT_STEPS = 20
# Momentum spreads one gradient over about ten steps. After three, a third of the harm shows.
WATCHED_STEPS = 3
EXTREME_WATCHED_STEPS = 7  # Adam's steps have their usual size, so their harm shows late
MAX_WATCHED_STEPS = 10  # if no turn has to wait for them
COMPARISONS = 2


class Stage(enum.Enum):
    """Which model's loss an inquiry needs next, or how the inquiry has ended."""

    WATCH = enum.auto()  # the suspected model's
    GOOD = enum.auto()  # the last good model's
    GOOD_AFTER_STEP = enum.auto()  # that of the last good model after one step
    CONFIRM = enum.auto()  # the suspected model's
    KEEP = enum.auto()
    WORSE = enum.auto()
    UNKNOWN = enum.auto()  # the steps have run out


class LossHistory:
    """The recent losses of a script, without those of discarded steps."""

    max_weighted = MAX_WEIGHTED

    def __init__(self) -> None:
        self.first: float | None = None
        self._recent: deque[float] = deque(maxlen=RECENT_STEPS)
        # With non-IID data, the loss jumps after each mixing. So the first ones of turns are kept.
        self._turn_starts: deque[float] = deque(maxlen=2)
        self._is_turn_start = True
        self._has_undone_weighted = False

    @property
    def losses(self) -> list[float]:
        """The losses with which a new one is compared."""
        return [*self._turn_starts, *self._recent]

    def begin_turn(self) -> None:
        """The next loss is that of a mixed model."""
        self._is_turn_start = True

    def forget_turn(self) -> None:
        """The turn's steps are discarded. No-op: its losses soon leave the history anyway."""

    def add(self, loss: float) -> None:
        """Remember a loss, if it is finite."""
        if not math.isfinite(loss):
            return
        if self.first is None:
            self.first = loss
        if self._is_turn_start:
            self._is_turn_start = False
            self._turn_starts.append(loss)
        self._recent.append(loss)

    def is_jump(self, loss: float) -> bool:
        """Check whether a loss is far above the recent ones."""
        losses = self.losses
        if not losses or loss <= max(losses):
            return False
        usual = median(losses)
        return loss - max(losses) > JUMP * max(max(losses) - usual, abs(usual))

    def on_undone(self, jump: float) -> None:
        """The guard has discarded steps or cut second moments because of this jump."""
        if jump <= self.max_weighted:
            self._has_undone_weighted = True

    def is_recurring(self, jump: float) -> bool:
        """Check whether a class weight explains both this jump and one that was undone."""
        return self._has_undone_weighted and jump <= self.max_weighted

    def was_first_a_jump(self, loss: float) -> bool:
        """Check whether this is the second loss, and far below the first one."""
        return len(self._recent) == 1 and self._recent[0] > JUMP * max(abs(loss), MIN_SCALE)


class Inquiry:
    """Decides whether one suspicious loss or update has made the model worse."""

    def __init__(
        self,
        earlier_losses: Sequence[float],
        jump: float | None,
        *,
        has_bad_momentum: bool = False,
        is_recurring: bool = False,
    ) -> None:
        """`earlier_losses` are those of good models. `jump` is the loss that opened the inquiry, or
        None if a large update did. `has_bad_momentum`: the optimizer still has the momentum of an
        earlier accident, so it proves nothing if a step spoils the good model."""
        self.stage = Stage.WATCH
        self.jump = jump
        self.watched: list[float] = []
        self._earlier_losses = list(earlier_losses)
        self._has_bad_momentum = has_bad_momentum
        self._is_recurring = is_recurring
        self._good_losses: list[float] = []  # the good model's loss in the current comparison
        self._comparisons = 0

    @property
    def is_single_batch(self) -> bool:
        """Whether one loss was far above those that followed it."""
        if self.jump is None or not self.watched:
            return False
        return max(self.jump, *self.watched) > MAX_RATIO * abs(self.watched[-1])

    @property
    def is_extreme(self) -> bool:
        """Whether the jump is far beyond what a hard batch causes."""
        usual = max(map(abs, self._earlier_losses), default=0.0)
        return self.jump is not None and is_extreme(self.jump, usual)

    @property
    def is_rare_class(self) -> bool:
        """Whether the jump recurs, and the model is still no worse than an untrained one."""
        return self._is_recurring and bool(self.watched) and self.watched[-1] <= MIN_SCALE

    @property
    def accepted(self) -> list[float]:
        """The losses that count as usual if the steps are kept."""
        return self.watched if self.jump is None else [self.jump, *self.watched]

    def add(self, loss: float, *, steps_left: int, is_latest: bool, is_due: bool) -> None:
        """Take the loss that `stage` has asked for; infinity stands for NaN.

        The script can take `steps_left` further steps. Losses may be read late, and the script can
        switch its model only if this one `is_latest`. `is_due`: the turn would end now, and waits
        only for the inquiry."""
        match self.stage:
            case Stage.WATCH:
                self._watch(loss, steps_left, is_latest=is_latest, is_due=is_due)
            case Stage.GOOD:
                self._good_losses = [loss]
                if not self._is_worse(self.watched[-1]):
                    self._compare_again(steps_left)
                elif self._is_rate_ruled_out():
                    self.stage = Stage.CONFIRM
                else:
                    self.stage = Stage.GOOD_AFTER_STEP
            case Stage.GOOD_AFTER_STEP:
                if loss > self._limit():
                    self._compare_again(steps_left)
                else:
                    self.stage = Stage.CONFIRM
            case Stage.CONFIRM:
                self.stage = Stage.WORSE if self._is_worse(loss) else Stage.KEEP

    def conclusion(self) -> Stage:
        """Return how the inquiry ends if no further step comes."""
        if self.stage in (Stage.GOOD_AFTER_STEP, Stage.CONFIRM):
            return Stage.WORSE
        if self._comparisons > 1 or (self.watched and not self._is_worse(self.watched[-1])):
            return Stage.KEEP
        if self.watched and self._earlier_losses and self._is_far_from_jump(self.watched[-1]):
            return Stage.WORSE  # after a change of data, it would be near the jump
        return Stage.UNKNOWN

    def _watch(self, loss: float, steps_left: int, *, is_latest: bool, is_due: bool) -> None:
        self.watched.append(loss)
        # Without a jump, the earlier losses have shown the harm of all steps but the last one.
        has_waited = self.jump is None or len(self.watched) >= WATCHED_STEPS
        if not self._is_worse(loss):
            needs_more_steps = self.is_extreme and len(self.watched) < EXTREME_WATCHED_STEPS
            may_end = has_waited and is_due and not needs_more_steps
            if may_end or len(self.watched) >= MAX_WATCHED_STEPS:
                self.stage = Stage.KEEP
        elif is_latest and steps_left and (has_waited or steps_left == 1):
            self._comparisons = 1
            self.stage = Stage.GOOD

    def _is_rate_ruled_out(self) -> bool:
        """Check whether a second step of the good model could prove nothing about the rate."""
        return self.is_single_batch or self._has_bad_momentum

    def _compare_again(self, steps_left: int) -> None:
        self._good_losses = []
        self._comparisons += 1
        is_over = self._comparisons > COMPARISONS or not steps_left
        self.stage = Stage.KEEP if is_over else Stage.GOOD

    def _limit(self) -> float:
        """Compute the largest loss that noise explains. Few losses tell little of their noise."""
        losses = self._earlier_losses + self._good_losses
        if not losses:
            return -math.inf
        largest = max(losses)
        if largest == math.inf:
            return math.inf
        return largest + max(largest - median(losses), abs(largest) / len(losses))

    def _is_worse(self, loss: float) -> bool:
        if loss <= MIN_SCALE and (self._is_recurring or (self.jump or 0.0) <= JUMP * MIN_SCALE):
            return False
        are_positive = all(earlier > 0 for earlier in self._earlier_losses + self._good_losses)
        return loss > self._limit() and (are_positive or self._is_far_from_jump(loss))

    def _is_far_from_jump(self, loss: float) -> bool:
        return self.jump is not None and are_far_apart(loss, self.jump)


def is_extreme(loss: float, usual: float) -> bool:
    """Check whether a loss is far beyond what a heavy batch or a hard example causes."""
    return loss > max(MAX_RATIO**2 * usual, JUMP * MIN_SCALE)


def are_far_apart(loss: float, other: float) -> bool:
    """Check whether two losses come from different kinds of batches, or of models."""
    smaller, larger = sorted((abs(loss), abs(other)))
    return larger > MAX_RATIO * smaller
