"""Decides whether a script's steps have made the model worse, if the script reports no loss.

Theory of operation. Near a minimum, the squared norm of a gradient is proportional to the loss
above that minimum. So `GradientInquiry` uses that squared norm in place of the loss, and the
parameters called `loss` that it inherits from `evidence` hold squared norms here. If gossipd cannot
see the gradients either, `StepInquiry` uses the squared lengths of the steps: after an accident,
the steps lead back towards the good model. Neither has tensors or I/O.

From `evidence` come JUMP, the factor by which a suspicious value exceeds the usual ones, and
MIN_SCALE, below which a value counts as small. An `Inquiry` there has three lists of values:
`_earlier_losses` from before the jump, `watched` from the suspected model since then, and
`_good_losses` from a trial step with the good model. `_limit` is the most that noise can explain.

This evidence is weaker than losses. A gradient also grows when a model leaves a plateau, and a
model with dead or saturated units has a small gradient. Hence the rules:
- a gradient is a jump only if it is also far above the gradients of earlier turns, which include
  the gradients of the untrained model and of hard batches;
- larger gradients count as harm only after a single extreme batch, or if the weights have moved
  far. Otherwise the script has changed its data, its loss or its trained layers;
- after a recurring jump, the gradients must also be large for an untrained model;
- a model is *wrecked* if it has moved many times the norm of its weights, so that nothing is left
  of what it had learnt. That counts as harm, whatever its gradients are;
- nothing is discarded if the good model's gradient is large too, or if nothing was compared.
"""

from __future__ import annotations

import enum
import math
from collections import deque
from collections.abc import Sequence
from statistics import median

from gossipd.script.guard.evidence import (
    GROSS_CHANGE,
    JUMP,
    MAX_WEIGHTED,
    MIN_SCALE,
    WATCHED_STEPS,
    Inquiry,
    LossHistory,
    Stage,
    is_extreme,
)

# A turn's change of the weights is compared with the changes in this many earlier turns.
RECENT_TURNS = 5
# The usual change of a turn counts as at least this fraction of the weights' norm.
MIN_CHANGE = 0.001
# The largest gradient of each turn is remembered for this many turns. A guess: longer than the
# pauses between hard batches, and than most cycles of a schedule.
REMEMBERED_TURNS = 200


class Movement(enum.Enum):
    """How far a turn has moved the weights."""

    USUAL = enum.auto()
    FAR = enum.auto()  # far more than in recent turns, and by a notable part of the weights' norm
    WRECKED = enum.auto()  # by many times the weights' norm


class ChangeHistory:
    """How far a script's recent turns have moved the weights. These lengths are not squared."""

    def __init__(self) -> None:
        # The distance from the good model after the first step, and after the second step.
        self._first_distances: list[float] = []
        self._recent: deque[float] = deque(maxlen=RECENT_TURNS)  # each recent turn's change
        self._turns_since_discard = math.inf  # infinite until the first discard

    @property
    def _is_first_turn(self) -> bool:
        return not self._recent

    @property
    def needs_distance(self) -> bool:
        """Whether `add_distance` needs a value. Before the first turn has ended, the distances
        after the first two steps take the place of earlier turns.
        """
        return self._is_first_turn and len(self._first_distances) < 2

    def add_distance(self, distance: float) -> None:
        """Note the weights' current distance from the good model."""
        self._first_distances.append(distance)

    def add(self, change: float) -> None:
        """Remember a turn's change, if it is finite."""
        if math.isfinite(change):
            self._recent.append(change)
            self._turns_since_discard += 1

    def on_discard(self) -> None:
        self._turns_since_discard = 0
        self._first_distances.clear()

    def is_large(self, change: float, norm: float) -> bool:
        """Check whether a turn's `change` is far above the recent changes. `norm` is the weights'
        norm, which stands for the usual change in the first turn.
        """
        usual = max(self._recent, default=max(norm, MIN_SCALE))
        return change > JUMP * max(usual, MIN_CHANGE * norm)

    def movement(self, change: float, norm: float) -> Movement:
        """Classify a turn's `change`. `norm` is the weights' norm."""
        scale = max(norm, MIN_SCALE)
        if self.is_large(change, norm) and change > GROSS_CHANGE * norm:
            return Movement.WRECKED if change > JUMP * scale else Movement.FAR
        # The first turn has no earlier change to compare with. It is far if it exceeds the norm.
        return Movement.FAR if self._is_first_turn and change > scale else Movement.USUAL

    def inquiry_into(
        self, change: float, norm: float, *, steps: int, has_gradients: bool
    ) -> StepInquiry | None:
        """Open an inquiry into the large `change` of a turn with `steps` steps, or return None if
        the change has a harmless explanation. `has_gradients` is true if the guard has seen the
        turn's gradient norms.
        """
        if not self._is_first_turn:
            # With gradients, `GradientInquiry` judges the turn. Without them, a warm-up or a
            # restart of the learning rate explains a change of up to the weights' whole norm.
            is_explained = has_gradients or change <= max(norm, MIN_SCALE)
        elif self.needs_distance:
            is_explained = True  # the first turn has had one step, so nothing can be compared
        else:
            # In the first turn, a long first step may be healthy: a new model may have far to go.
            # But then the second step adds at least half as much. If it adds less, the first batch
            # was bad. Gradients cannot show that, because no gradient came before the first.
            first, second = self._first_distances
            is_first_bad = first > max(norm, MIN_SCALE) and second < 1.5 * first
            # A healthy first step shows the usual length, so `steps * first` is the usual change.
            is_explained = not is_first_bad and (has_gradients or change < JUMP * steps * first)
        if is_explained:
            return None
        # Soon after a discard, a change counts only as FAR, because WRECKED would be discarded
        # again. An accident seldom repeats, but a healthy model that leaves a plateau does the same
        # large move each time.
        is_repeated = self._turns_since_discard < RECENT_TURNS
        movement = Movement.FAR if is_repeated else self.movement(change, norm)
        usual = max(self._recent, default=0.0)
        return StepInquiry(change, movement, usual_change=usual, steps=steps)


class GradientHistory(LossHistory):
    """The recent gradients of a script, and the largest one of each turn."""

    max_weighted = MAX_WEIGHTED**2  # the largest jump that a class weight explains, squared

    def __init__(self) -> None:
        super().__init__()
        # The largest squared gradient norm of each turn; the last entry is the current turn's.
        self._peaks: deque[float] = deque([0.0], maxlen=REMEMBERED_TURNS)

    def begin_turn(self) -> None:
        super().begin_turn()
        self._peaks.append(0.0)

    def forget_turn(self) -> None:
        self._peaks[-1] = 0.0  # the turn's steps are discarded, so their peak is no usual value

    def add(self, loss: float) -> None:
        # A gradient of 0 says nothing about the usual size. Reinforcement learning has such
        # gradients for batches without a reward.
        if 0 < loss < math.inf:
            super().add(loss)
            self._peaks[-1] = max(self._peaks[-1], loss)

    def is_jump(self, loss: float) -> bool:
        # These are squared norms, so the factor JUMP is squared too.
        if not self.losses or loss <= JUMP**2 * max(MIN_SCALE, *self._peaks):
            return False
        return is_extreme(loss, median(self.losses))

    def was_first_a_jump(self, loss: float) -> bool:
        # The base class checks whether the run's first value is JUMP times this second value. A
        # healthy run's first gradients may fall quickly, so the test is stricter here: the second
        # value counts as at least JUMP * MIN_SCALE.
        return loss > 0 and super().was_first_a_jump(max(loss, JUMP * MIN_SCALE))


class GradientInquiry(Inquiry):
    """An inquiry that takes gradients in place of losses."""

    jump: float

    def __init__(
        self,
        earlier: Sequence[float],
        jump: float,
        movement: Movement,
        *,
        is_recurring: bool = False,
    ) -> None:
        """`earlier` is empty if the run began with the jump."""
        super().__init__(earlier, jump, is_recurring=is_recurring)
        self.movement = movement
        """How far the suspected model has moved. The guard keeps this up to date."""

    @property
    def is_single_batch(self) -> bool:
        # At a run's start, healthy gradients fall quickly too. So there the jump must be extreme.
        if not self._earlier_losses:
            return bool(self.watched) and is_extreme(self.jump, max(self.watched))
        return super().is_single_batch

    @property
    def is_extreme(self) -> bool:
        return super().is_extreme if self._earlier_losses else self.is_single_batch

    @property
    def accepted(self) -> list[float]:
        if not self._earlier_losses and not self.is_single_batch:  # the run's start was healthy
            return super().accepted  # the jump and all watched values
        # Keep the jump out of the history. A bad record does no harm at a learning rate of 0, as in
        # a warm-up, and must still look like a jump in the next epoch.
        return self.watched[-1:]

    def conclusion(self) -> Stage:
        stage = super().conclusion()
        if not any(self._earlier_losses) and not self._good_losses:
            # No value above 0 is known of a good model, so never discard. Even WRECKED proves
            # nothing here: healthy training from small weights also moves many times their norm.
            return Stage.KEEP if stage is Stage.KEEP else Stage.UNKNOWN
        return Stage.WORSE if stage is Stage.UNKNOWN and self._is_wrecked() else stage

    def _is_wrecked(self) -> bool:
        return self.movement is Movement.WRECKED

    def _is_worse(self, loss: float) -> bool:
        """Check whether a squared gradient norm shows harm, by this module's rules."""
        # The good model's gradient is nearly as large as the jump, so the data are the cause.
        if any(JUMP * good > self.jump for good in self._good_losses):
            return False
        if self._is_wrecked():
            return True
        has_moved = self.movement is Movement.FAR and bool(self._earlier_losses)
        if not has_moved and not self.is_single_batch:
            return False
        limit = max(self._limit(), MIN_SCALE) if self._is_recurring else self._limit()
        # One large gradient proves little, so the last few must all exceed the limit.
        return min(loss, *self.watched[-WATCHED_STEPS:]) > limit


class StepInquiry(GradientInquiry):
    """An inquiry into a turn that has moved far, by the lengths of further steps."""

    def __init__(
        self, change: float, movement: Movement, *, usual_change: float, steps: int
    ) -> None:
        # The squared length of a usual turn's mean step takes the place of the earlier losses, and
        # the squared length of this turn's mean step takes the place of the jump.
        super().__init__([(usual_change / steps) ** 2], (change / steps) ** 2, movement)
        self._distance = change  # of the suspected model from the good one

    @property
    def is_single_batch(self) -> bool:
        return False  # the change of a whole turn does not show which batch has caused it

    @property
    def is_extreme(self) -> bool:
        return False

    @property
    def accepted(self) -> list[float]:
        return []

    def step_to(self, distance: float) -> float:
        """Return the squared length of a step that has ended at `distance` from the good model. For
        a step of the suspected model, only the part that leads back to the good model counts.
        """
        if self.stage is Stage.GOOD:  # the step began at the good model
            return distance * distance
        back = max(0.0, self._distance - distance)
        self._distance = distance
        return back * back if math.isfinite(distance) else math.inf

    def _is_rate_ruled_out(self) -> bool:
        # Skip the extra step that tests the learning rate. If the rate were the cause, the good
        # model's step in the stage GOOD would have been long too.
        return True
