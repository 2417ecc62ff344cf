"""The guard against accidents (`training.guard`) in a training script.

A suspicion only delays an update. Steps are discarded on evidence that they have made the model
worse (`gossipd.script.evidence`), or by the learner if a value is not finite.

Theory of operation. The learner's model does not change during a turn, so it is the last good one.
An inquiry puts it into the script for a step or two, and keeps the suspected model aside meanwhile.
A turn is not handed in while an inquiry is open. The next one is shorter by the extra steps.

Rules kept here:
- without a suspicion, nothing is changed, and no step is moved to another turn;
- losses on a device, or of several processes, are read at the end of a turn. Only an open inquiry
  and the last steps of the run read each one;
- all processes decide on the same numbers, so they do the same collective operations;
- a script may plan for exactly the run's steps. It is asked for more only if its very last steps
  have changed the model or its statistics grossly, and nothing else can decide.
"""

from __future__ import annotations

import math
from collections import deque
from dataclasses import dataclass
from typing import Any

from gossipd.script.connection import Attachment
from gossipd.script.evidence import JUMP, MIN_SCALE, Inquiry, LossHistory, Stage
from gossipd.script.losses import is_on_host
from gossipd.script.ranks import Ranks
from gossipd.script.recovery import Recovery, SuspectedModel
from gossipd.script.running_statistics import RunningStatistics
from gossipd.script.unfreezing import TrainedModel

# A turn is extended by at most so many steps, which the longest inquiry needs.
MAX_EXTRA_STEPS = 12
# A turn's change is compared with those of so many earlier ones.
RECENT_TURNS = 5
# A smaller change counts as this share of the weights' norm.
MIN_CHANGE = 0.001
# An update of this share of the weights' norm is worth steps beyond the run's end.
GROSS_CHANGE = 0.1
# In so many steps, a momentum of 0.9 falls to a billionth.
BAD_MOMENTUM_STEPS = 200

ON_GOOD_MODEL = (Stage.GOOD, Stage.GOOD_AFTER_STEP)
FINAL_STAGES = (Stage.KEEP, Stage.WORSE, Stage.UNKNOWN)


@dataclass
class _Turn:
    """What the guard knows of the current turn."""

    attachment: Attachment
    norm: float  # of the parameters at its beginning
    statistics: RunningStatistics
    earlier_losses: list[float]  # of earlier turns
    checked_steps: int = 0  # its steps at the last check
    has_loss: bool = False
    is_size_judged: bool = False
    is_finite: bool = True
    is_gross: bool = False  # whether it is worth steps beyond the run's end


class ScriptGuard:
    """Judges the steps of a script's turns."""

    def __init__(self, trained: TrainedModel, recovery: Recovery, ranks: Ranks) -> None:
        self.changes = 0
        """How often the guard has changed the script's model."""
        self.discarded = 0
        """How many of this turn's first steps were discarded."""
        self.finding = ""
        """What has happened in this turn, as in `gossipd.script.protocol`."""
        self.has_interfered = False
        """Whether this turn has steps of another model, or one that was cut to size."""
        self._trained = trained
        self._recovery = recovery
        self._ranks = ranks
        self._turn: _Turn | None = None
        self._unread_losses: list[Any] = []
        self._history = LossHistory()
        self._recent_changes: deque[float] = deque(maxlen=RECENT_TURNS)
        self._inquiry: Inquiry | None = None
        self._suspect: SuspectedModel | None = None  # while the script has the good model
        self._bad_momentum_steps = 0  # for how long an unknown optimizer may repeat an accident

    @property
    def has_judged(self) -> bool:
        """Whether this turn has had losses to be judged by."""
        return self._turn is not None and self._turn.has_loss

    @property
    def is_waiting(self) -> bool:
        """Whether the turn needs further steps before it is handed in."""
        if self._turn is None or not self._turn.is_finite:
            return False
        return self._inquiry is not None or self._turn.statistics.is_suspected

    def begin_turn(self, attachment: Attachment, norm: float) -> None:
        """Judge the turn that begins. `norm` is that of the learner's parameters."""
        statistics = RunningStatistics(self._trained.modules, self._ranks)
        self._turn = _Turn(attachment, norm, statistics, self._history.losses)
        self._history.begin_turn()
        self._recovery.find_optimizers()

    def end_turn(self, change: float | None = None) -> None:
        """The turn is over: handed in with this `change` of the parameters, or dropped."""
        if change is not None and math.isfinite(change):
            self._recent_changes.append(change)
        self._turn = None
        self._inquiry = None
        self._suspect = None
        self._unread_losses.clear()
        self.discarded = 0
        self.finding = ""
        self.has_interfered = False

    def add(self, loss: Any) -> None:
        """Note a step's loss, without reading it."""
        self._unread_losses.append(loss)

    def after_step(self, steps: int, *, turn_left: int, run_left: float) -> None:
        """Look at the turn after so many `steps`. The turn and the run plan for `turn_left` and
        `run_left` further ones, which are negative beyond their ends."""
        turn = self._turn
        if turn is None or not turn.is_finite or steps == turn.checked_steps:
            return
        turn.checked_steps = steps
        self._recovery.measure_first_step()
        needs_check = self.is_waiting or turn_left <= 0 or run_left <= MAX_EXTRA_STEPS
        if not needs_check and (
            self._ranks.count > 1 or not all(map(is_on_host, self._unread_losses))
        ):
            return
        steps_left = self._steps_left(turn, turn_left, run_left)
        losses = self._read_losses()
        for number, loss in enumerate(losses, 1):
            is_latest = number == len(losses)
            is_due = is_latest and turn_left <= 0
            self._judge(turn, loss, steps_left, is_latest=is_latest, is_due=is_due)
        if turn.is_finite and turn_left <= 0 and not turn.is_size_judged:
            self._judge_size(turn)
        if turn.is_finite and needs_check and self._inquiry is None and turn.statistics.check():
            self.finding = self.finding or "statistics"
            self.changes += 1
        if not self._steps_left(turn, turn_left, run_left):
            self.conclude()

    def conclude(self) -> None:
        """No further step comes: end an open inquiry."""
        if (turn := self._turn) is None:
            return
        if self._inquiry is not None:
            self._inquiry.stage = self._inquiry.conclusion()
            self._apply_stage(turn, self._inquiry)
        if turn.statistics.is_suspected:
            turn.statistics.drop_suspicion()
            self.finding = self.finding or "unknown"

    def _steps_left(self, turn: _Turn, turn_left: int, run_left: float) -> int:
        may_pass_end = turn.is_gross or turn.statistics.is_suspected
        steps = turn_left + MAX_EXTRA_STEPS
        return max(0, steps if may_pass_end else int(min(steps, run_left)))

    def _read_losses(self) -> list[float]:
        """Read the new losses. Of several processes, the largest one counts."""
        losses = [float(loss) for loss in self._unread_losses]
        self._unread_losses.clear()
        if self._ranks.count > 1:
            (count,) = self._ranks.largest([len(losses)])
            losses += [-math.inf] * (int(count) - len(losses))
        return self._ranks.largest(losses)

    def _judge(
        self, turn: _Turn, loss: float, steps_left: int, *, is_latest: bool, is_due: bool
    ) -> None:
        turn.has_loss = True
        self._bad_momentum_steps = max(0, self._bad_momentum_steps - 1)
        if loss == math.inf and turn.is_finite and self._suspect is None:
            turn.is_finite = self._recovery.are_finite(turn.attachment)
        if not turn.is_finite:  # the learner needs no further evidence
            self._inquiry = None
            return
        if self._inquiry is None:
            if self._history.was_first_a_jump(loss):
                self._open_inquiry(turn, [], self._history.first)
                self._history = LossHistory()
                self._recovery.distrust_first_step()
            elif self._history.is_jump(loss):
                self._open_inquiry(turn, self._history.losses, loss)
                return
            else:
                self._history.add(loss)
                return
        assert self._inquiry is not None
        self._inquiry.add(loss, steps_left=steps_left, is_latest=is_latest, is_due=is_due)
        self._apply_stage(turn, self._inquiry)

    def _judge_size(self, turn: _Turn) -> None:
        """Suspect a turn whose change is large. A bad record need not have a large loss itself."""
        if self._suspect is not None or self.discarded:
            return
        turn.is_size_judged = True
        (change,) = self._ranks.largest([self._recovery.change(turn.attachment)])
        usual = max(self._recent_changes, default=max(turn.norm, MIN_SCALE))
        is_large = change > JUMP * max(usual, MIN_CHANGE * turn.norm)
        inquiry = self._inquiry
        if inquiry is None:
            is_undecided = is_large
        else:
            is_undecided = inquiry.conclusion() is Stage.UNKNOWN and (
                is_large or inquiry.is_extreme
            )
        turn.is_gross = is_undecided and change > GROSS_CHANGE * turn.norm
        if inquiry is not None or self.has_interfered or not turn.has_loss:
            return
        if not is_large or change == math.inf:  # the learner holds back what is not finite
            return
        # A higher learning rate may raise the loss slowly, but not beyond an untrained model's.
        good_losses = [MIN_SCALE, *turn.earlier_losses]
        if turn.earlier_losses and self._history.first is not None:
            good_losses.append(self._history.first)
        else:
            self._recovery.distrust_first_step()
        self._open_inquiry(turn, good_losses, None)

    def _open_inquiry(self, turn: _Turn, good_losses: list[float], jump: float | None) -> None:
        self._inquiry = Inquiry(good_losses, jump, has_bad_momentum=self._bad_momentum_steps > 0)
        turn.statistics.drop_suspicion()

    def _apply_stage(self, turn: _Turn, inquiry: Inquiry) -> None:
        """Give the script the model that the inquiry's stage needs."""
        if inquiry.stage in (Stage.GOOD, Stage.WORSE):
            if self._suspect is None and inquiry.stage is Stage.GOOD:
                self._suspect = self._recovery.set_aside(turn.attachment)
            self._recovery.return_to_good(turn.attachment)
            self.has_interfered = True
            self.changes += 1
        elif inquiry.stage not in ON_GOOD_MODEL and self._suspect is not None:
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
        self.discarded = turn.checked_steps
        self.finding = "worse"
        if (
            not turn.earlier_losses and inquiry.jump is None
        ):  # all losses may be those of a spoilt model
            self._history = LossHistory()
        if inquiry.is_single_batch and not self._recovery.knows_optimizers:
            self._bad_momentum_steps = BAD_MOMENTUM_STEPS

    def _keep(self, inquiry: Inquiry) -> None:
        if inquiry.stage is Stage.UNKNOWN:
            self.finding = self.finding or "unknown"
        if inquiry.is_single_batch and self._recovery.cut_moments():
            self.finding = self.finding or "moments"
            self.has_interfered = True
            self._history.add(inquiry.watched[-1])  # so that the batch is noticed again
            return
        if inquiry.jump is not None:
            self._history.add(inquiry.jump)
        for loss in inquiry.watched:
            self._history.add(loss)
