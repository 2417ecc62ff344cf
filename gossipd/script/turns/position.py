"""Tells a script where it is in the whole run: its round, and the steps that are done."""

from __future__ import annotations

from typing import Protocol

from gossipd.script.transport.requests import Turn
from gossipd.script.turns.step_counter import StepCounter
from gossipd.script.turns.turn_state import Phase, State


class ScriptPeer(Protocol):
    """The attributes of `gossipd.Peer` that are set from the learner's messages."""

    finished: bool
    reason: str
    round: int
    rounds: int
    round_s: float  # the duration of a round; 0 if rounds have a fixed number of steps
    steps: int  # the length of the whole run
    part: int  # which of the `parts` of a shared data set this peer trains on
    parts: int


class Position:
    """The position of one script. The methods get the `State` of its machine."""

    def __init__(self, peer: ScriptPeer, steps: StepCounter) -> None:
        self.is_planned_turn = False
        """Whether a plan makes the current turn differ from a plain round: it is longer, an overlap
        follows it, or it begins with the steps of the previous overlap."""
        self._peer = peer
        self._steps = steps
        self._last_steps_done = 0  # the highest value of `steps_done` so far

    def begin_turn(self, turn: Turn) -> None:
        self._peer.round = turn.round
        self._peer.rounds = turn.rounds
        self._peer.round_s = turn.seconds
        self._peer.steps = turn.rounds * turn.steps
        self.is_planned_turn = turn.has_plan and (
            turn.span > 1 or turn.delay > 0 or self._steps.taken > 0 or turn.leg is not None
        )

    def update_round(self, state: State) -> None:
        """Within a turn of several rounds, set `peer.round` to the round of the next step."""
        if self.is_planned_turn and state.phase in (Phase.TRAINING, Phase.EXCHANGING):
            next_round = self._in_steps(state) // self._steps.per_round + 1
            self._peer.round = min(self._peer.rounds, next_round)

    def steps_done(self, state: State, *, will_attach: bool) -> int:
        """Return the steps of the whole training so far. They never decrease, so that schedules do
        not go back if a round is repeated.
        """
        if self._peer.finished:
            return self._last_steps_done
        if not will_attach and not state.round:  # the script trains alone
            return self._steps.taken
        steps = max(self._last_steps_done, self._in_steps(state))
        self._last_steps_done = min(self._peer.steps, steps)
        return self._last_steps_done

    def finish(self, reason: str, *, steps_done: int) -> None:
        self._last_steps_done = steps_done
        self._peer.finished = True
        self._peer.reason = reason

    def _in_steps(self, state: State) -> int:
        """Compute the run's steps from the rounds. Unlike `steps_done`, they can go back."""
        steps = self._steps
        is_turn_open = state.rounds_done < state.round  # the turn has not been offered yet
        # With rounds by the clock, peers take different numbers of steps in a turn. To keep their
        # schedules equal, all stay at the middle of the turn until it is over.
        if steps.is_by_clock and is_turn_open:
            in_turn = (steps.per_turn - 1) // 2
        else:
            in_turn = steps.position_in_turn()
        return state.rounds_done * steps.per_round + in_turn
