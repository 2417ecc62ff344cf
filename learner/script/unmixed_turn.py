"""Stores in a checkpoint that a script has taken a turn whose round is not mixed yet.

A checkpoint between the turn and the mixing has the turn's steps in its weights, but still has the
number of the previous round. So it also stores an `UnmixedTurn`. A run that resumes from this
checkpoint skips the turn and goes on with the exchange. Otherwise the round's steps would be taken
twice.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

import torch

from learner.training.local_training import Progress, State

TURN_KEY = "script.turn"  # in a checkpoint: round, steps, drawn samples and loss, float64 [4]
SPAN_KEY = "script.turn.span"  # stored only if the span is above 1


@dataclass(frozen=True, slots=True)
class UnmixedTurn:
    """What a resumed round needs in place of taking the turn again."""

    round: int  # the first round that the turn covers
    progress: Progress  # its number of steps and its mean loss
    drawn: int  # the number of samples that its steps have drawn
    is_restored: bool = False  # true if it comes from a checkpoint and replaces the next turn
    span: int = 1  # the number of rounds that it covers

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
