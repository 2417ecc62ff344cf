"""Watches a script's steps, and discards those that have wrecked the model.

A batch with a corrupt record may also leave the weights intact, and still inflate Adam's second
moments or BatchNorm's running statistics. The guard then keeps the steps, and repairs only these.

Theory of operation. A suspicion only delays an update. Steps are discarded on evidence that they
have made the model worse, or by the learner if a value is not finite. An inquiry loads the good
model into the script for a step or two, and keeps the suspected model aside meanwhile. The learner
does not get the turn's weights while an inquiry is open. The next turn is shorter by the extra
steps. A plain `Inquiry` judges losses. Without losses, a `GradientInquiry` judges gradient norms,
and a `StepInquiry` the lengths of steps.

An inquiry's stage says which model it needs next: the suspected one in WATCH and CONFIRM, and the
good one in GOOD and GOOD_AFTER_STEP. It ends with KEEP, WORSE (discard) or UNKNOWN (keep).

Example: the losses are 0.4, 0.5, 0.4 and then 900, which opens an inquiry. The next three losses
are about 8. The guard loads the good model, whose loss on the next batch is 0.4. It brings the
suspected model back, whose loss is still 8. So it discards the turn's steps, and the script goes on
from the good model.

Rules kept here:
- without a suspicion, nothing is changed, and no step is moved to another turn;
- each leg of a streamed turn is judged as a turn, before its fragment leaves;
- with torch.distributed, all processes of the script decide on the same numbers, so they do the
  same collective operations;
- losses that are on a GPU or in several processes are slow to read, so they are read at the end of
  a turn. They are read after each step only during an inquiry and in the last steps of the run;
- an inquiry normally stops at the run's last step, because a script may expect exactly the run's
  steps. It goes beyond only for an undecided gross change, or for suspected running statistics.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Any

from gossipd.script.guard.evidence import GROSS_CHANGE, MIN_SCALE, Inquiry, LossHistory, Stage
from gossipd.script.guard.evidence_without_loss import (
    ChangeHistory,
    GradientHistory,
    GradientInquiry,
    Movement,
    StepInquiry,
)
from gossipd.script.guard.recovery import Recovery, SuspectedModel
from gossipd.script.guard.running_statistics import RunningStatistics
from gossipd.script.guard.signals import StepSignals
from gossipd.script.model.unfreezing import TrainedModel
from gossipd.script.processes.ranks import Ranks
from gossipd.script.transport.connection import Attachment

# A turn is extended by at most this many steps, which the longest inquiry needs.
MAX_EXTRA_STEPS = 12
# In this many steps, a momentum of 0.9 falls to a billionth.
BAD_MOMENTUM_STEPS = 200

ON_GOOD_MODEL = (Stage.GOOD, Stage.GOOD_AFTER_STEP)
FINAL_STAGES = (Stage.KEEP, Stage.WORSE, Stage.UNKNOWN)


@dataclass
class _Turn:
    """What the guard knows of the current turn."""

    attachment: Attachment  # its segment has the good model
    norm: float  # the norm of the parameters at the turn's beginning
    statistics: RunningStatistics  # suspects BatchNorm's after a jump; the next step decides
    earlier_losses: list[float]  # the history at the turn's beginning; empty in the first turn
    checked_steps: int = 0  # the turn's number of steps at the last check
    has_loss: bool = False  # whether the script has reported a loss in this turn
    is_change_judged: bool = False  # `_judge_change` runs only once, even if the turn is extended
    # False once the weights have a NaN or an infinity. The guard then stops judging the turn,
    # because the learner discards it anyway.
    is_finite: bool = True
    # Whether the turn's change is gross, and the evidence so far cannot decide about it.
    is_gross: bool = False


class ScriptGuard:
    """Judges the steps of a script's turns."""

    def __init__(self, trained: TrainedModel, recovery: Recovery, ranks: Ranks) -> None:
        self.changes = 0
        """How often the guard has overwritten the script's weights or running statistics."""
        self.discarded = 0
        """How many of this turn's first steps were discarded."""
        self.finding = ""
        """What the guard has found in this turn: '' (nothing), 'worse' (steps were discarded),
        'moments' or 'statistics' (these were repaired), or 'unknown' (a suspicion stayed
        undecided).
        """
        self.has_interfered = False
        """Whether the guard has loaded the good model or cut second moments in this turn."""
        self._trained = trained
        self._recovery = recovery
        self._ranks = ranks
        self._turn: _Turn | None = None
        self._statistics: RunningStatistics | None = None  # see `watch_statistics`
        # Collects the steps' losses or gradient norms, which stay on their device until `_read`.
        self._signals = StepSignals(recovery.gradient_norms, ranks)
        # The recent values with which a new value is compared. It is replaced by a
        # `GradientHistory` if the script reports no losses.
        self._history = LossHistory()
        self._turn_changes = ChangeHistory()
        self._inquiry: Inquiry | None = None
        # The suspected model, set aside while the script has the good model; otherwise None.
        self._suspect: SuspectedModel | None = None
        # The guard cannot reset the momentum of an optimizer that it does not know. That momentum
        # may hold the gradient of a discarded batch for this many further steps.
        self._bad_momentum_steps = 0

    @property
    def has_judged(self) -> bool:
        """Whether this turn has had losses to be judged by."""
        return self._turn is not None and self._turn.has_loss

    @property
    def is_finite(self) -> bool:
        """False if this turn is known to have a weight that is NaN or infinite."""
        return self._turn is None or self._turn.is_finite

    @property
    def is_waiting(self) -> bool:
        """Whether the turn needs further steps before the learner gets its weights."""
        if self._turn is None or not self._turn.is_finite:
            return False
        return self._inquiry is not None or self._turn.statistics.is_suspected

    def begin_turn(self, attachment: Attachment, norm: float) -> None:
        """`norm` is the norm of the good model's parameters."""
        statistics = self._statistics or RunningStatistics(self._trained.modules, self._ranks)
        self._turn = _Turn(attachment, norm, statistics, self._history.losses)
        self._history.begin_turn()
        self._signals.begin_turn()
        self._recovery.find_optimizers()

    def watch_statistics(self) -> None:
        """Take the running statistics as good now, because the next leg's steps come before its
        `begin_turn`."""
        self._statistics = RunningStatistics(self._trained.modules, self._ranks)

    def end_turn(self, change: float | None = None) -> None:
        """Reset the turn's state. `change` is the turn's change, or None if the learner does not
        get its weights: the turn is abandoned, or all its steps were discarded.
        """
        if change is not None:
            self._turn_changes.add(change)
        self._turn = None
        self._statistics = None
        self._inquiry = None
        self._suspect = None
        self._signals.end_turn(goes_on=change is not None or self.discarded > 0)
        self.discarded = 0
        self.finding = ""
        self.has_interfered = False

    def add(self, loss: Any) -> None:
        """Note a step's loss, without reading it."""
        self._signals.add_loss(loss)

    def after_step(self, steps: int, *, turn_left: int, run_left: float) -> None:
        """Check the turn, which has `steps` steps so far. `turn_left` and `run_left` are the steps
        that remain in the turn and in the run. They are negative beyond the regular end.
        """
        turn = self._turn
        if turn is None or not turn.is_finite or steps == turn.checked_steps:
            return
        # At least one step is new. `steps` may still have fallen, because the steps that GradScaler
        # has skipped are subtracted only when they become known.
        self._signals.add_steps(max(1, steps - turn.checked_steps))
        turn.checked_steps = steps
        # The first turn has no earlier turn to compare with. So measure the second moments after
        # its first step, and the change after its first two steps. Later, these lines do nothing.
        self._recovery.measure_first_step()
        if self._turn_changes.needs_distance:
            self._turn_changes.add_distance(self._change(turn))
        # Near the run's end, a later check would leave no steps for an inquiry.
        needs_check = self.is_waiting or turn_left <= 0 or run_left <= MAX_EXTRA_STEPS
        if not needs_check and not self._signals.is_free_to_read:  # reading would be slow
            return
        steps_left = self._steps_left(turn, turn_left, run_left)
        values = self._read(turn)
        for number, value in enumerate(values, 1):
            is_latest = number == len(values)
            is_due = is_latest and turn_left <= 0
            self._judge(turn, value, steps_left, is_latest=is_latest, is_due=is_due)
        if turn.is_finite and turn_left <= 0 and not turn.is_change_judged:
            self._judge_change(turn)
        # `check` returns True if it has repaired the statistics.
        if turn.is_finite and needs_check and self._inquiry is None and turn.statistics.check():
            self.finding = self.finding or "statistics"
            self.changes += 1
        if not self._steps_left(turn, turn_left, run_left):
            self.conclude()

    def conclude(self) -> None:
        """End an open inquiry with the evidence so far, because no further step comes."""
        if (turn := self._turn) is None:
            return
        if self._inquiry is not None:
            self._inquiry.stage = self._inquiry.conclusion()
            self._apply_stage(turn, self._inquiry)
        if turn.statistics.is_suspected:
            turn.statistics.drop_suspicion()
            self.finding = self.finding or "unknown"

    def _steps_left(self, turn: _Turn, turn_left: int, run_left: float) -> int:
        """Return how many further steps an inquiry may use."""
        may_pass_end = turn.is_gross or turn.statistics.is_suspected
        steps = turn_left + MAX_EXTRA_STEPS
        return max(0, steps if may_pass_end else int(min(steps, run_left)))

    def _read(self, turn: _Turn) -> list[float]:
        """Return the values by which the new steps are judged: their losses or, for a script
        without losses, their squared gradient norms. During a `StepInquiry`, the value is the
        squared length of the step.
        """
        readings = self._signals.read()
        if readings.losses:
            turn.has_loss = True
        if isinstance(self._inquiry, StepInquiry):
            return [self._inquiry.step_to(self._change(turn))]
        needs_gradients = self._signals.lacks_losses and self._recovery.gradient_norms.can_measure
        # Losses and gradient norms cannot be compared with each other, so a switch between them
        # starts a new history. An open inquiry keeps the kind of value with which it began.
        if self._inquiry is None and needs_gradients != self._uses_gradients:
            self._history = GradientHistory() if needs_gradients else LossHistory()
            turn.earlier_losses = []
        return readings.gradients if self._uses_gradients else readings.losses

    @property
    def _uses_gradients(self) -> bool:
        return isinstance(self._history, GradientHistory)

    def _has_gradients(self, turn: _Turn) -> bool:
        """Check whether gradient norms still arrive: one was read in the turn's second half. They
        stop if the script records its step in a CUDA graph, whose replays run no hooks.
        """
        return self._uses_gradients and self._signals.steps_since_gradient < turn.checked_steps / 2

    def _change(self, turn: _Turn) -> float:
        """Return the turn's change so far. All processes get the same number."""
        return self._ranks.largest([self._recovery.change(turn.attachment)])[0]

    def _movement(self, turn: _Turn) -> Movement:
        return self._turn_changes.movement(self._change(turn), turn.norm)

    def _judge(
        self, turn: _Turn, value: float, steps_left: int, *, is_latest: bool, is_due: bool
    ) -> None:
        """Pass a value from `_read` to the open inquiry, or open an inquiry if it is a jump."""
        self._bad_momentum_steps = max(0, self._bad_momentum_steps - 1)
        # Infinity also stands for NaN. Such a loss need not have spoilt the weights, so check them.
        # That is pointless while the good model is loaded.
        if value == math.inf and turn.is_finite and self._suspect is None:
            turn.is_finite = self._recovery.are_finite(turn.attachment)
        if not turn.is_finite:  # the learner needs no further evidence
            self._inquiry = None
            self._history.forget_turn()
            return
        if self._inquiry is None:
            if self._history.was_first_a_jump(value):
                # This second value is far below the run's first. Suspect the first step, and forget
                # what it has put into the history and the good second moments. The code below gives
                # this value to the new inquiry.
                self._open_inquiry(turn, [], self._history.first)
                self._history = type(self._history)()
                self._recovery.distrust_first_step()
            elif self._history.is_jump(value):
                self._open_inquiry(turn, self._history.losses, value)
                return
            else:
                self._history.add(value)
                return
        inquiry = self._inquiry
        assert inquiry is not None
        # Gradients alone are weak evidence, so this inquiry also needs to know how far the
        # suspected model has moved. A `StepInquiry` keeps the movement with which it began.
        if type(inquiry) is GradientInquiry and inquiry.stage is Stage.WATCH:
            inquiry.movement = self._movement(turn)
        inquiry.add(value, steps_left=steps_left, is_latest=is_latest, is_due=is_due)
        self._apply_stage(turn, inquiry)

    def _judge_change(self, turn: _Turn) -> None:
        """Open an inquiry if the turn has moved the weights unusually far. This catches a bad
        record that does not have a large loss itself.
        """
        # The change says nothing about the turn while the good model is loaded, or after a discard.
        if self._suspect is not None or self.discarded:
            return
        turn.is_change_judged = True
        (change,) = self._ranks.largest([self._recovery.change_of_turn(turn.attachment)])
        is_large = self._turn_changes.is_large(change, turn.norm)
        if is_large or self._inquiry is not None:  # an inquiry needs more than an estimate
            change = self._change(turn)
            is_large = self._turn_changes.is_large(change, turn.norm)
        inquiry = self._inquiry
        # `is_gross` allows steps beyond the run's end. They are needed only for a suspicion that
        # would stay undecided without them.
        if inquiry is None:
            is_undecided = is_large
        else:
            is_undecided = inquiry.conclusion() is Stage.UNKNOWN and (
                is_large or inquiry.is_extreme
            )
        turn.is_gross = is_undecided and change > GROSS_CHANGE * turn.norm
        # Open no inquiry if the guard has already acted in this turn, or if one is open. But
        # replace an open inquiry that waits for gradients which no longer come.
        have_gradients_ended = self._uses_gradients and not self._has_gradients(turn)
        if self.has_interfered or (inquiry is not None and not have_gradients_ended):
            return
        if not is_large or change == math.inf:  # the learner holds back what is not finite
            return
        if self._signals.lacks_losses or not turn.has_loss:
            self._inquire_by_steps(turn, change)
        else:
            self._inquire_by_losses(turn)

    def _inquire_by_steps(self, turn: _Turn, change: float) -> None:
        """Open a `StepInquiry` into a large change, unless that has a harmless explanation."""
        inquiry = self._turn_changes.inquiry_into(
            change, turn.norm, steps=turn.checked_steps, has_gradients=self._has_gradients(turn)
        )
        if inquiry is not None:
            self._inquiry = inquiry
            turn.statistics.drop_suspicion()

    def _inquire_by_losses(self, turn: _Turn) -> None:
        """Open an inquiry into a large change of a script that reports losses."""
        # The inquiry finds harm only in losses above all `good_losses`. A higher learning rate may
        # raise the loss without harm, but not beyond an untrained model's loss. So the list also
        # gets two estimates of that loss: MIN_SCALE, and the run's first loss. In the first turn,
        # the first step is itself suspected, so neither its loss nor its second moments count.
        good_losses = [MIN_SCALE, *turn.earlier_losses]
        if turn.earlier_losses and self._history.first is not None:
            good_losses.append(self._history.first)
        else:
            self._recovery.distrust_first_step()
        self._open_inquiry(turn, good_losses, None)

    def _open_inquiry(self, turn: _Turn, earlier: list[float], jump: float | None) -> None:
        """Open an inquiry into `jump`, or into a large change if that is None. `earlier` has values
        of good models.
        """
        # A rare class with a large weight causes jumps again and again. These are judged mildly.
        is_recurring = jump is not None and self._history.is_recurring(jump)
        if self._uses_gradients and jump is not None:
            self._inquiry = GradientInquiry(
                earlier, jump, self._movement(turn), is_recurring=is_recurring
            )
        else:
            self._inquiry = Inquiry(
                earlier,
                jump,
                has_bad_momentum=self._bad_momentum_steps > 0,
                is_recurring=is_recurring,
            )
        # Only the next step could decide about the statistics, and an inquiry skips that check.
        turn.statistics.drop_suspicion()

    def _apply_stage(self, turn: _Turn, inquiry: Inquiry) -> None:
        """Give the script the model that the inquiry's stage needs. If the stage is final, close
        the inquiry, and discard or keep the steps.
        """
        # GOOD_AFTER_STEP needs neither branch: it goes on from the step that GOOD has taken.
        if inquiry.stage in (Stage.GOOD, Stage.WORSE):
            if self._suspect is None and inquiry.stage is Stage.GOOD:
                self._suspect = self._recovery.set_aside(turn.attachment)
            self._recovery.return_to_good(turn.attachment)
            self.has_interfered = True
            self.changes += 1
        elif inquiry.stage not in ON_GOOD_MODEL and self._suspect is not None:
            # The comparison is over, so go on with the suspected model.
            self._recovery.bring_back(turn.attachment, self._suspect)
            self._suspect = None
            self.changes += 1
        if inquiry.stage not in FINAL_STAGES:
            return
        self._inquiry = None
        self._suspect = None
        if inquiry.stage is Stage.WORSE:
            self._discard(turn, inquiry)
        else:
            self._keep(inquiry)

    def _discard(self, turn: _Turn, inquiry: Inquiry) -> None:
        """Note that the turn's steps so far are discarded. The good model is already loaded."""
        self.discarded = turn.checked_steps
        self.finding = "worse"
        self._turn_changes.on_discard()
        self._history.forget_turn()
        # Remember the jump, to notice if it recurs. A `StepInquiry`'s jump is no loss or gradient.
        if inquiry.jump is not None and not isinstance(inquiry, StepInquiry):
            self._history.on_undone(inquiry.jump)
        elif not turn.earlier_losses:
            # The first turn's large change has opened the inquiry, so all earlier values may come
            # from a spoilt model. Begin an empty history of the same kind.
            self._history = type(self._history)()
        if inquiry.is_single_batch and not self._recovery.knows_optimizers:
            self._bad_momentum_steps = BAD_MOMENTUM_STEPS

    def _keep(self, inquiry: Inquiry) -> None:
        """Keep the steps, and add their values to the history. If one bad batch has caused the
        jump, also cut the second moments, unless a rare class explains that batch.
        """
        if inquiry.stage is Stage.UNKNOWN:
            self.finding = self.finding or "unknown"
        if inquiry.is_single_batch and not inquiry.is_rare_class and self._recovery.cut_moments():
            assert inquiry.jump is not None
            self._history.on_undone(inquiry.jump)
            self.finding = self.finding or "moments"
            self.has_interfered = True
            # Keep the jump out of the history, so that the same batch is noticed again.
            self._history.add(inquiry.watched[-1])
            return
        for value in inquiry.accepted:
            self._history.add(value)
