"""The learner's side of a script's guard, which keeps harmful updates from being sent.

The script judges its own steps by their losses or gradients (`gossipd.script.guard.outliers`). The
learner reports those findings to the owner, and holds back the turns that it can judge by itself.

Rules kept here:
- a turn that is not finite is held back;
- a turn's size alone is weak evidence, so a large turn without losses only causes a warning;
- a Flower client cannot judge its steps. Its turn is held back if the mean loss is extreme and the
  update is large. The next turn is compared with that loss, so a lasting change of the data costs
  one turn at most;
- a private job must not look at the loss, which has no noise. So it holds back a turn whose noised
  change is far larger than the recent ones predict. After PATIENCE successive outliers, the limit
  doubles in each turn, so that a lasting change is accepted in the end;
- a private job refuses the script at the first turn with NaN. Noise does not hide NaN, so rounds
  without steps would reveal each time that the bad record is drawn.
"""

from __future__ import annotations

import math
from collections import deque
from typing import NamedTuple

import torch

from gossipd.messages import NO_MESSAGE
from gossipd.messages import Message as OwnerMessage
from gossipd.script.guard.evidence import GROSS_CHANGE, MAX_RATIO, is_extreme
from gossipd.script.guard.evidence_without_loss import MIN_CHANGE, RECENT_TURNS
from gossipd.script.protocol import Message
from learner.training.local_training import State
from learner.training.outliers import CHECK_DATA, SWITCH_OFF

# How many turns a private job compares with. A guess: more than most cycles of a learning rate
# schedule, which the learner cannot see if the script passes no optimizer.
PRIVATE_TURNS = 200
# The number of successive bad turns that are tolerated. One bad record can spoil two, if it ends
# one epoch and begins the next. The third is a margin.
PATIENCE = 3
SIZES_KEY = "script.turn_sizes"  # in a checkpoint: a row of `TurnSizes` for each recent turn
SIZES_KEY_0_4 = "script.recent_turns"  # release 0.4.0 had two more columns after the first

GOES_ON = "and training goes on from the last good model"
REPORT_LOSS = (
    "so that the guard can judge updates better, call peer.step(loss=loss) after each step"
)
# The texts for the owner, by the code in `done["finding"]`. Each continues "the update of round 7".
FINDINGS = {
    "moments": "had an extreme gradient. It was sent, and the optimizer's second moments were cut",
    "statistics": "had an extreme batch. It was sent without that batch's BatchNorm statistics",
    "unknown": "was sent unchecked: it looked odd, but too few steps followed it",
}


class TurnSizes(NamedTuple):
    """The measures by which a turn is compared with earlier turns."""

    change: float  # the norm of the change of the weights
    steps: float
    # The expected length of all steps together: steps × learning rate × sqrt(trained values). It is
    # 0 if the learning rate is unknown.
    effort: float


class TurnGuard:
    """Decides which turns of a script are held back, and what its owner is told."""

    def __init__(self, *, is_private: bool) -> None:
        self._is_private = is_private
        # The sizes of the latest turns that were accepted.
        self._recent: deque[TurnSizes] = deque(maxlen=PRIVATE_TURNS if is_private else RECENT_TURNS)
        self._successive_outliers = 0  # counted only in a private job
        self._successive_not_finite = 0
        self._held_back_turns = 0  # the total, for the warning
        self._unjudged_turns = 0  # large turns that were sent, and that the script had not judged
        self._last_loss: float | None = None  # the previous turn's loss, even if it was held back
        self._finding = ""  # the text of the next warning; '' if there is none
        self._advice: tuple[str, ...] = ()  # its remedies; empty for the default ones

    @property
    def has_diverged(self) -> bool:
        """Whether so many successive turns were not finite that the script is refused."""
        return self._successive_not_finite > (0 if self._is_private else PATIENCE)

    def note_finding(self, done: Message) -> None:
        """Keep for the owner what the script's own guard has found."""
        # The script has undone the turn's first `discarded` steps, and `steps` counts the rest.
        if done["finding"] in FINDINGS:
            self._finding = FINDINGS[done["finding"]]
        elif done["discarded"] and done["steps"]:
            self._note_held_back(
                f"made the model worse. Its steps up to number {done['discarded']} were discarded"
            )
        elif done["discarded"]:
            self._note_held_back("made the model worse. It was held back")

    def holds_back(self, done: Message, norm: float) -> bool:
        """Return whether a turn must be discarded. `norm` is the norm of the parameters before the
        turn.
        """
        # `gossipd.script.protocol` has the fields of `done`. "rate" is the expected length of one
        # step, and "share" is the factor of the learning rate in rounds by the clock.
        sizes = done["sizes"]
        effort = done["steps"] * sizes["rate"] * done["share"]
        turn = TurnSizes(sizes["change"], done["steps"], effort)
        total = sum(turn)  # only to detect NaN or infinity in any of the values
        # The norms of the optimizer's second moments and of BatchNorm's statistics have no noise,
        # so a private job must ignore them.
        if not self._is_private:
            total += sizes["moments"] + sizes["statistics"]
        if not done["finite"] or not math.isfinite(total):
            self._successive_not_finite += 1
            self._note_held_back("was not finite. It was held back")
            return True
        self._successive_not_finite = 0

        # "judged" is true if the script has checked the turn by its losses.
        is_unjudged = not self._is_private and not done["judged"]
        is_worse = is_unjudged and self._has_extreme_loss(done)
        self._last_loss = done["loss"]
        if is_worse and turn.change > GROSS_CHANGE * norm:
            self._note_held_back("was large, and had an extreme loss. It was held back")
            return True

        ratio = self._size_ratio(turn, norm)
        if self._is_private and ratio > self._max_private_ratio:
            self._successive_outliers += 1
            self._note_held_back(f"was {ratio:,.0f} times as large as expected. It was held back")
            return True

        if ratio > MAX_RATIO and not done["judged"]:
            self._warn_of_size(done, ratio)
        self._successive_outliers = 0
        self._recent.append(turn)
        return False

    def take_warning(self, round: int) -> OwnerMessage:
        """Return what the owner has to know about this round, if anything."""
        finding = self._finding
        advice = self._advice or (CHECK_DATA, SWITCH_OFF)
        self._finding = ""
        self._advice = ()
        if not finding:
            return NO_MESSAGE
        return OwnerMessage(f"the update of round {round} {finding}", *advice)

    def forget(self) -> None:
        """Begin anew, because the script trains other layers."""
        self._recent.clear()

    def state(self) -> State:
        """Return the recent turns, for a checkpoint."""
        if not self._recent:
            return {}
        return {SIZES_KEY: torch.tensor(list(self._recent), dtype=torch.float64)}

    def restore(self, state: State) -> None:
        """Load the recent turns. A checkpoint from before release 0.4.0 has none."""
        self._recent.clear()
        if (rows := state.get(SIZES_KEY, state.get(SIZES_KEY_0_4))) is not None:
            self._recent.extend(TurnSizes(row[0], *row[-2:]) for row in rows.tolist())

    @property
    def _max_private_ratio(self) -> float:
        """How many times larger than expected a private job's next turn may be."""
        doublings = max(0, self._successive_outliers + 1 - PATIENCE)
        return MAX_RATIO * (1 << doublings)

    def _has_extreme_loss(self, done: Message) -> bool:
        """Return whether a turn's mean loss is extreme, compared with its first loss and the
        previous turn's loss. Return False if one of these is not positive.
        """
        earlier = [loss for loss in (done["first_loss"], self._last_loss) if loss is not None]
        if done["loss"] is None or not earlier or min(earlier) <= 0:
            return False
        return is_extreme(done["loss"], min(earlier))

    def _size_ratio(self, turn: TurnSizes, norm: float) -> float:
        """Compute how many times larger a turn is than the recent ones predict."""
        if not any(earlier.change for earlier in self._recent):
            return 0.0
        # Expect the largest recent change, or more if this turn has more effort than any recent
        # one. If the learning rate is unknown, the steps stand in for the effort.
        largest = TurnSizes(*map(max, zip(*self._recent, strict=True)))
        more_steps = max(1.0, turn.steps / max(1, largest.steps))
        more_effort = max(1.0, turn.effort / largest.effort) if largest.effort else more_steps
        # The lower bound keeps a converged model's tiny changes from making any turn look large.
        return turn.change / max(largest.change * more_effort, MIN_CHANGE * norm)

    def _warn_of_size(self, done: Message, ratio: float) -> None:
        """Warn of a large turn that is sent. Rare rewards in reinforcement learning cause many such
        turns, so a job without privacy warns only the 1st, 2nd, 4th, 8th, … time.
        """
        self._unjudged_turns += 1
        is_power_of_two = self._unjudged_turns.bit_count() == 1
        if not is_power_of_two and not self._is_private:
            return
        self._finding = f"was sent, although it is {ratio:,.0f} times as large as the earlier ones"
        if self._is_private:
            self._finding += (
                f": after {self._successive_outliers} rounds that were held back, this counts as"
                " the new scale"
            )
        else:
            self._advice = CHECK_DATA, REPORT_LOSS

    def _note_held_back(self, finding: str) -> None:
        self._held_back_turns += 1
        self._finding = f"{finding}, {GOES_ON}"
        if self._held_back_turns > 1:
            self._finding += f" ({self._held_back_turns} times so far)"
