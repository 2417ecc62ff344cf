"""Decides from a script's losses whether its steps have made the model worse.

Theory of operation. A jump in the loss does not prove harm. A bad record, a rare reward, a change
of data and a restart of the learning rate all cause a jump. An inquiry tells these causes apart:

1. Watch: training goes on for a few steps. If the loss is as before, the jump has done no harm.
2. Compare: the script takes a step from the good model. If the good model is no better on the new
   batches, the data have changed. If one step makes it as bad, the learning rate is the cause.
3. Confirm: the suspected model gets one more batch, because the batches of stage 1 may have been
   hard. If the suspected model is still worse, that is evidence of harm.

Rules kept here:
- this module has no tensors and no I/O. It takes losses, and computes the inquiry's next stage;
- a healthy script loses steps only in stage 2, whose steps on the good model are thrown away;
- if an earlier loss was 0 or negative, a higher loss counts as harm only if its size is far from
  the jump's. Such a loss may not measure an error: that of a policy gradient jumps with each
  reward, so later losses of about the jump's size are only further rewards;
- a loss up to MIN_SCALE is no harm, unless the jump was large even for an untrained model. A hard
  example or a rare class may multiply a converged loss, and still has to be learnt;
- a rare class with a large class weight causes large jumps, and discarding each of its batches
  would ruin the run. So after the guard has undone one jump that a class weight can explain,
  further such jumps are *recurring*. Their size is ignored, and only the losses after them count.
"""

from __future__ import annotations

import enum
import math
from collections import deque
from collections.abc import Sequence
from statistics import median

# A value is suspicious if it exceeds the recent values by this factor. A smaller factor catches
# smaller accidents, and opens more inquiries.
JUMP = 10.0
# Values that differ by more than this factor come from different kinds of batches. A guess: the
# batches of one kind stay well within it, and a code such as 999 among values near 1 does not.
MAX_RATIO = 30.0
# Losses and gradient norms below this value count as small. It is the usual norm for gradient
# clipping, and about the loss of an untrained model.
MIN_SCALE = 1.0
# The largest loss or gradient norm that a class weight explains. A guess: a balanced class that is
# in one of n batches causes a few times n. A larger value lets more bad records pass.
MAX_WEIGHTED = 1000.0
# An update of this fraction of the weights' norm can ruin a model.
GROSS_CHANGE = 0.1
# A history of this length shows the noise of a loss, and soon forgets a run's first losses.
RECENT_STEPS = 20
# Momentum spreads one gradient over about ten steps. After three, a third of the harm shows.
WATCHED_STEPS = 3
# After an extreme jump, watch longer. Adam's steps have their usual size, so their harm shows late.
EXTREME_WATCHED_STEPS = 7
# Harmless losses are watched for this many steps, unless the turn ends earlier.
MAX_WATCHED_STEPS = 10
# How often stage 2 is tried before the steps are kept. The first try may meet a bad record too.
COMPARISONS = 2


class Stage(enum.Enum):
    """Which model's loss an inquiry needs next, or how the inquiry has ended."""

    WATCH = enum.auto()  # stage 1: the suspected model
    GOOD = enum.auto()  # stage 2: the good model
    GOOD_AFTER_STEP = enum.auto()  # stage 2: the good model after one step
    CONFIRM = enum.auto()  # stage 3: the suspected model once more
    KEEP = enum.auto()  # ended: the steps have done no harm
    WORSE = enum.auto()  # ended: the steps have made the model worse
    UNKNOWN = enum.auto()  # ended without a decision, because no further step is possible


class LossHistory:
    """The recent losses of a script, without those of discarded steps."""

    max_weighted = MAX_WEIGHTED  # the subclass for gradient norms overrides it

    def __init__(self) -> None:
        self.first: float | None = None  # the first finite loss, usually of the untrained model
        self._recent: deque[float] = deque(maxlen=RECENT_STEPS)
        # With non-IID data, the loss jumps after each averaging with other peers. So the first
        # losses of the last two turns are kept too.
        self._turn_starts: deque[float] = deque(maxlen=2)
        self._is_turn_start = True
        # Whether the guard has undone a jump that a class weight can explain.
        self._has_undone_weighted = False

    @property
    def losses(self) -> list[float]:
        """The losses with which a new one is compared."""
        return [*self._turn_starts, *self._recent]

    def begin_turn(self) -> None:
        """Note that the next loss is the first of a turn, so its model has just been averaged."""
        self._is_turn_start = True

    def forget_turn(self) -> None:
        """Note that the turn's steps are discarded. Only the subclass for gradient norms needs
        this: losses soon leave the history anyway.
        """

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
        losses = self.losses
        if not losses or loss <= max(losses):
            return False
        usual = median(losses)
        # The margin above the largest loss is JUMP times the losses' spread or their median,
        # whichever is larger. After 0.4, 0.5 and 0.4, a loss above 0.5 + JUMP * 0.4 is a jump.
        return loss - max(losses) > JUMP * max(max(losses) - usual, abs(usual))

    def on_undone(self, jump: float) -> None:
        """Note that the guard has discarded steps or cut second moments because of this jump."""
        if jump <= self.max_weighted:
            self._has_undone_weighted = True

    def is_recurring(self, jump: float) -> bool:
        """Check whether a class weight can explain both this jump and an earlier, undone jump."""
        return self._has_undone_weighted and jump <= self.max_weighted

    def was_first_a_jump(self, loss: float) -> bool:
        """Check whether the run's first loss was a jump. It had nothing to be compared with, so
        this shows only if the second loss, `loss`, is far below it.
        """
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
        """Open an inquiry.

        - `earlier_losses`: the losses of good models;
        - `jump`: the loss that opened the inquiry, or None if a large update opened it;
        - `has_bad_momentum`: the optimizer still has the momentum of steps that were discarded;
        - `is_recurring`: the result of `LossHistory.is_recurring` for the jump.
        """
        self.stage = Stage.WATCH
        self.jump = jump
        # The suspected model's losses in stage 1, and those that stage 3 has found harmless.
        self.watched: list[float] = []
        self._earlier_losses = list(earlier_losses)
        self._has_bad_momentum = has_bad_momentum
        self._is_recurring = is_recurring
        self._good_losses: list[float] = []  # the good model's loss in the current comparison
        self._comparison_number = 0  # the current try of stage 2, from 1; 0 before that stage

    @property
    def is_single_batch(self) -> bool:
        """Whether one bad batch explains the jump: the loss has fallen far below its peak since."""
        if self.jump is None or not self.watched:
            return False
        return max(self.jump, *self.watched) > MAX_RATIO * abs(self.watched[-1])

    @property
    def is_extreme(self) -> bool:
        """Whether the jump is extreme, compared with the largest earlier loss."""
        usual = max(map(abs, self._earlier_losses), default=0.0)
        return self.jump is not None and is_extreme(self.jump, usual)

    @property
    def is_rare_class(self) -> bool:
        """Whether the jump recurs, and the model is still no worse than an untrained one."""
        return self._is_recurring and bool(self.watched) and self.watched[-1] <= MIN_SCALE

    @property
    def accepted(self) -> list[float]:
        """The losses to add to the history if the steps are kept."""
        return self.watched if self.jump is None else [self.jump, *self.watched]

    def add(self, loss: float, *, steps_left: int, is_latest: bool, is_due: bool) -> None:
        """Take the loss that `stage` has asked for; infinity stands for NaN.

        - `steps_left`: the number of further steps that the script can take for this inquiry;
        - `is_latest`: true for the loss of the script's latest step. Losses may be read several at
          a time, and stage 2 must not begin while losses of the suspected model are still to come;
        - `is_due`: true if the turn would end now, and waits only for the inquiry.
        """
        match self.stage:
            case Stage.WATCH:
                self._watch(loss, steps_left, is_latest=is_latest, is_due=is_due)
            case Stage.GOOD:
                # If the new batches are hard, the good model's loss is high too. It then raises
                # `_limit`, so that the suspected model may no longer count as worse.
                self._good_losses = [loss]
                if not self._is_worse(self.watched[-1]):
                    self._compare_again(steps_left)
                elif self._is_rate_ruled_out():
                    self.stage = Stage.CONFIRM
                else:
                    self.stage = Stage.GOOD_AFTER_STEP
            case Stage.GOOD_AFTER_STEP:
                # If one step makes the good model bad too, the learning rate may be the cause.
                if loss > self._limit():
                    self._compare_again(steps_left)
                else:
                    self.stage = Stage.CONFIRM
            case Stage.CONFIRM:
                if self._is_worse(loss):
                    self.stage = Stage.WORSE
                elif self._may_show_late and steps_left:  # stay in CONFIRM for another batch
                    self.watched.append(loss)
                else:
                    self.stage = Stage.KEEP

    @property
    def _may_show_late(self) -> bool:
        """Whether an extreme jump has been watched too briefly to rule out harm."""
        return self.is_extreme and len(self.watched) < EXTREME_WATCHED_STEPS

    def conclusion(self) -> Stage:
        """Return how the inquiry ends if no further step comes."""
        # These stages are reached only after the good model has proved better.
        if self.stage in (Stage.GOOD_AFTER_STEP, Stage.CONFIRM):
            return Stage.WORSE if self._is_worse(self.watched[-1]) else Stage.KEEP
        # A second comparison begins only after the first has shown no harm.
        has_passed_comparison = self._comparison_number > 1
        if has_passed_comparison or (self.watched and not self._is_worse(self.watched[-1])):
            return Stage.KEEP
        # The latest loss, if any, is worse, but the good model was never tried. If only the data
        # had changed, the loss would have stayed near the jump. So a loss far from it is harm.
        if self.watched and self._earlier_losses and self._is_far_from_jump(self.watched[-1]):
            return Stage.WORSE
        return Stage.UNKNOWN

    def _watch(self, loss: float, steps_left: int, *, is_latest: bool, is_due: bool) -> None:
        """Handle a loss in stage 1: keep watching, keep the steps, or go on to stage 2."""
        self.watched.append(loss)
        # A jump's harm shows only after a few steps. If a large update has opened the inquiry, the
        # harm of all its steps but the last has had time to show, so one loss is enough.
        has_waited = self.jump is None or len(self.watched) >= WATCHED_STEPS
        if not self._is_worse(loss):
            may_end = has_waited and is_due and not self._may_show_late
            if may_end or len(self.watched) >= MAX_WATCHED_STEPS:
                self.stage = Stage.KEEP
        elif is_latest and steps_left and (has_waited or steps_left == 1):
            # The comparison needs a step, so it begins early if only one is left.
            self._comparison_number = 1
            self.stage = Stage.GOOD

    def _is_rate_ruled_out(self) -> bool:
        """Check whether to skip the test of the learning rate (GOOD_AFTER_STEP). It is needless if
        a single batch has caused the jump, and misleading if bad momentum would spoil its step.
        """
        return self.is_single_batch or self._has_bad_momentum

    def _compare_again(self, steps_left: int) -> None:
        """End a comparison that has shown no harm. Try another one, or keep the steps."""
        self._good_losses = []
        self._comparison_number += 1
        is_over = self._comparison_number > COMPARISONS or not steps_left
        self.stage = Stage.KEEP if is_over else Stage.GOOD

    def _limit(self) -> float:
        """Return the largest loss that noise can explain: the largest loss of a good model plus a
        margin. The margin is that loss's distance from the median. Few losses show little spread,
        so with n losses it is at least 1/n of the largest.
        """
        losses = self._earlier_losses + self._good_losses
        if not losses:
            return -math.inf
        largest = max(losses)
        if largest == math.inf:
            return math.inf
        return largest + max(largest - median(losses), abs(largest) / len(losses))

    def _is_worse(self, loss: float) -> bool:
        """Check whether a loss shows that its model is worse than the good models."""
        # The rules at the top of this module explain the exceptions for small and negative losses.
        is_jump_moderate = (self.jump or 0.0) <= JUMP * MIN_SCALE
        if loss <= MIN_SCALE and (self._is_recurring or is_jump_moderate):
            return False
        are_positive = all(earlier > 0 for earlier in self._earlier_losses + self._good_losses)
        return loss > self._limit() and (are_positive or self._is_far_from_jump(loss))

    def _is_far_from_jump(self, loss: float) -> bool:
        return self.jump is not None and are_far_apart(loss, self.jump)


def is_extreme(loss: float, usual: float) -> bool:
    """Check whether a loss is far beyond what a hard batch causes. Such a batch may reach MAX_RATIO
    times the `usual` loss, so an extreme loss is higher by that factor again.
    """
    return loss > max(MAX_RATIO**2 * usual, JUMP * MIN_SCALE)


def are_far_apart(loss: float, other: float) -> bool:
    """Check whether two losses come from different kinds of batches, or of models."""
    smaller, larger = sorted((abs(loss), abs(other)))
    return larger > MAX_RATIO * smaller
