"""Stores a script's *turn*, its local steps of one round, between these steps and the mixing.

A checkpoint of that moment has the steps in its model, but the number of the round before. So it
also stores the turn, and a run that resumes from it goes on with the exchange. Otherwise the
round's steps would count twice.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

import torch

from learner.training.local_training import Progress, State

TURN_KEY = "script.turn"  # in a checkpoint: round, steps, drawn samples and loss, float64 [4]
SPAN_KEY = "script.turn.span"  # only if it is above 1


@dataclass(frozen=True, slots=True)
class UnmixedTurn:
    """The turn of `span` rounds from `round` on, which has `drawn` so many samples. One that
    `is_restored` comes from a checkpoint, and takes the place of the script's next turn there."""

    round: int
    progress: Progress
    drawn: int
    is_restored: bool = False
    span: int = 1

    def state(self) -> State:
        """Return the tensors for a checkpoint."""
        losses = self.progress.losses
        loss = math.nan if losses is None else float(losses[0])
        values = [self.round, self.progress.steps, self.drawn, loss]
        state = {TURN_KEY: torch.tensor(values, dtype=torch.float64)}
        if self.span > 1:
            state[SPAN_KEY] = torch.tensor(self.span)
        return state

    @classmethod
    def from_state(cls, state: State) -> UnmixedTurn | None:
        """Return the turn of a checkpoint, if it has one."""
        if TURN_KEY not in state:
            return None
        round, steps, drawn, loss = state[TURN_KEY].tolist()
        losses = None if math.isnan(loss) else torch.tensor([loss])
        progress = Progress(losses, int(steps))
        span = int(state.get(SPAN_KEY, 1))
        return cls(int(round), progress, int(drawn), is_restored=True, span=span)
