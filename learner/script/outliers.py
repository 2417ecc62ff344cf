"""The guard against outliers (`training.guard`) for a training script: judge each of its turns.

The script measures a turn before it writes its weights (`gossipd.script.outliers`). A turn that is
held back leaves the model as it was, and the round has no steps.

Rules kept here:
- each size is compared with the largest one of the recent good turns. Outliers are not remembered,
  so a bad record is caught each time;
- the limit grows with the learning rate, the number of steps and that of trained values, so no
  schedule is an accident;
- after PATIENCE successive outliers, the limit doubles in each turn, so a lasting change of scale
  gets through. But not while the loss jumps within the turns, which shows a bad record in each;
- a first turn has nothing to be compared with. It is an outlier if its loss jumps, and its change
  or its gradients are far beyond the weights themselves;
- a private job judges only the change of the weights, which has noise. The loss has none;
- no noise hides NaN, so the rounds without steps would show each time that such a record is drawn.
  A private job refuses the script at the first one.
"""

from __future__ import annotations

import math
from collections import deque
from typing import NamedTuple

import torch

from gossipd.messages import NO_MESSAGE
from gossipd.messages import Message as OwnerMessage
from gossipd.script.outliers import MIN_SCALE
from gossipd.script.protocol import Message
from learner.training.local_training import State
from learner.training.outliers import CHECK_DATA, MAX_RATIO, TURN_OFF

# A guess: longer than most cycles of a schedule, whose rates a script without optimizer hides.
RECENT_TURNS = 200
# A bad record can end one epoch and begin the next. This leaves one more turn.
PATIENCE = 3
# A smaller change counts as this share of the weights' norm. So one of up to 3 % always passes.
MIN_CHANGE = 0.001
# The loss jumps if a turn's mean is so many times its first. A guess: a healthy loss falls.
LOSS_JUMP = 10.0
STORED = "script.recent_turns"  # in a checkpoint


class Turn(NamedTuple):
    """The sizes of a turn, 0 where they are unknown. `effort` is its steps times its `rate`."""

    change: float = 0.0
    moments: float = 0.0
    statistics: float = 0.0
    steps: float = 0.0
    effort: float = 0.0


class TurnGuard:
    """Decides which turns of a script are held back."""

    def __init__(self, *, is_private: bool) -> None:
        self._is_private = is_private
        self._recent: deque[Turn] = deque(maxlen=RECENT_TURNS)
        self._successive = 0  # outliers without a jump of the loss
        self._not_finite = 0  # successive turns
        self._held_back = 0  # all
        self._finding = ""

    @property
    def has_diverged(self) -> bool:
        """Whether so many successive turns were not finite that the script is refused."""
        return self._not_finite > (0 if self._is_private else PATIENCE)

    def holds_back(self, done: Message, norm: float) -> bool:
        """Judge a turn by the script's `done`. `norm` is that of the parameters before it."""
        sizes = done["sizes"]
        effort = done["steps"] * sizes.get("rate", 0.0) * done.get("share", 1.0)
        turn = Turn(sizes["change"], steps=done["steps"], effort=effort)
        has_jumped = False
        if not self._is_private:
            turn = turn._replace(
                moments=sizes.get("moments", 0.0), statistics=sizes.get("statistics", 0.0)
            )
            has_jumped = _has_loss_jumped(done)
        if not done["finite"] or not math.isfinite(sum(turn)):
            self._not_finite += 1
            self._hold_back("was not finite")
            return True
        self._not_finite = 0
        if any(earlier.change for earlier in self._recent):
            ratio = self._ratio(turn, norm, sizes.get("mixed_statistics", 0.0))
        elif has_jumped:
            ratio = max(turn.change, turn.moments) / max(MIN_SCALE, norm)
        else:
            ratio = 0.0
        if has_jumped:
            self._successive = 0
        if ratio > MAX_RATIO * 2 ** max(0, self._successive + 1 - PATIENCE):
            self._successive += 1
            self._hold_back(f"was {ratio:,.0f} times as large as expected")
            return True
        if ratio > MAX_RATIO:
            self._finding = (
                f"was sent, although it is {ratio:,.0f} times as large as the earlier ones: after"
                f" {self._successive} rounds that were held back, this counts as the new scale"
            )
        self._successive = 0
        self._recent.append(turn)
        return False

    def take_warning(self, round: int) -> OwnerMessage:
        """Return what the owner has to know about this round, if anything."""
        finding = self._finding
        self._finding = ""
        if not finding:
            return NO_MESSAGE
        return OwnerMessage(f"the update of round {round} {finding}", CHECK_DATA, TURN_OFF)

    def forget(self) -> None:
        """Begin anew, because the script trains other layers."""
        self._recent.clear()

    def state(self) -> State:
        """Return the recent turns, for a checkpoint."""
        if not self._recent:
            return {}
        return {STORED: torch.tensor(list(self._recent), dtype=torch.float64)}

    def restore(self, state: State) -> None:
        """Take the recent turns from a checkpoint. Those of earlier releases have none."""
        self._recent.clear()
        if STORED in state:
            self._recent.extend(Turn(*row) for row in state[STORED].tolist())

    def _ratio(self, turn: Turn, norm: float, mixed_statistics: float) -> float:
        """Compute how many times a turn is as large as the recent ones let expect."""
        largest = Turn(*map(max, zip(*self._recent, strict=True)))
        more_steps = max(1.0, turn.steps / largest.steps)
        more_effort = max(1.0, turn.effort / largest.effort) if largest.effort else more_steps
        ratios = [turn.change / max(largest.change * more_effort, MIN_CHANGE * norm)]
        if largest.moments:
            ratios.append(turn.moments / max(largest.moments * more_steps, MIN_SCALE))
        if largest.statistics:
            expected = max(largest.statistics * more_effort, mixed_statistics, MIN_SCALE)
            ratios.append(turn.statistics / expected)
        return max(ratios)

    def _hold_back(self, cause: str) -> None:
        self._held_back += 1
        self._finding = f"{cause}. It was held back, and training goes on from the last good model"
        if self._held_back > 1:
            self._finding += f" ({self._held_back} times so far)"


def _has_loss_jumped(done: Message) -> bool:
    first = done.get("first_loss")
    if first is None or done["loss"] is None:
        return False
    return not done["loss"] <= LOSS_JUMP * max(MIN_SCALE, abs(first))  # also for NaN
