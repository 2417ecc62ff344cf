"""The machine for a script's side of its rounds.

Theory of operation. The learner gives the script a turn. After the turn's steps, the script offers
the result, and the learner asks for a snapshot or an undo. It mixes the snapshot with the partners'
weights. The script applies the mixed model `overlap` steps after the snapshot, and waits there if
the model has not arrived. The overlap is zero unless the job sets `training.delay`, or a plan
chooses one.

    DETACHED ─ATTACHED→ EXCHANGING ─Turn→ TRAINING ─TurnDone→ OFFERING ─Snapshot, Undo→ EXCHANGING
                                          TRAINING ─TurnDone, ends→ ENDING ─Snapshot, Undo→ ENDED

If the learner edits the snapshot, an overlap must begin at the result. The script then stays in
OFFERING until `Proceed` brings that.

Each leg of a streamed turn goes through the same phases. Its overlap is the whole next leg, so that
is complete as soon as it begins.

From every phase, a lost connection leads to DETACHED, and the job's end to LEFT.

A message of the learner (`Received`) has a request, and may announce a model in shared memory. That
model is *mixed* if the mixing has changed some ranges of it (`changed`). If `changed` is None, it
replaces all weights, as at the start of a run or after an undo.

Rules kept here:
- a mixed model that arrives early is held until the overlap is over, so timing changes no result;
- the learner may repeat an interrupted round, so its requests are answered in every phase;
- a script that loses its learner in a turn completes that turn before it attaches again.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import assert_never

from gossipd.script.model.tensors import Ranges
from gossipd.script.transport.requests import (
    Best,
    Closed,
    Evaluate,
    Finish,
    Keep,
    Pause,
    Proceed,
    Received,
    Refuse,
    Request,
    Resume,
    Say,
    Snapshot,
    Turn,
    Undo,
)


class Phase(Enum):
    """Where a script is in its round."""

    DETACHED = auto()  # the script trains without a learner
    TRAINING = auto()  # the script takes the steps of a turn
    OFFERING = auto()  # the script waits while the learner judges its turn
    EXCHANGING = auto()  # The weights are being mixed. Steps in this phase count for the next turn.
    ENDING = auto()  # like OFFERING, after the script's last turn
    ENDED = auto()  # the script may exit, or wait for the final model
    LEFT = auto()  # the script never attaches again


@dataclass(frozen=True, slots=True)
class State:
    """All that a script remembers of the protocol."""

    phase: Phase = Phase.DETACHED
    round: int = 0
    """The last round of the current turn, or 0 before the first turn."""
    rounds_done: int = 0  # the rounds whose steps are complete
    overlap: int = 0  # the steps that the script takes after the turn, before it needs the mixing
    model_version: int = -1
    """The learner's number for the model that the script has loaded last; −1 before the first."""
    held: Received | None = None
    """A message that came before the overlap was over. It is handled again before any other."""
    is_leg: bool = False  # whether the last Turn has brought only a leg
    is_paused: bool = False  # true between the learner's Pause and its Resume
    is_turn_new: bool = False  # true until the turn's first STEPPED, which causes CHECK_LAYERS

    def must_wait(self, steps: int) -> bool:
        """Check whether the script must wait for a message before its next step. `steps` is the
        number of steps since the last `done`.
        """
        match self.phase:
            case Phase.OFFERING | Phase.ENDING:
                return True
            case Phase.EXCHANGING if steps >= self.overlap:
                return True
            case Phase.TRAINING | Phase.EXCHANGING:
                # A paused script waits for the Resume. But while a message is held, no later one is
                # read, so it would wait for ever. It then goes on until its overlap is over.
                return self.is_paused and self.held is None
            case _:
                return False


class Script(Enum):
    """The events that come from the script and carry no data."""

    ATTACHED = auto()
    STEPPED = auto()  # a step and its exchange, if any, are over
    WAITS = auto()  # the script takes no step between this round's snapshot and the next turn
    GREW = auto()  # the script has begun to train further layers
    LEAVES = auto()


@dataclass(frozen=True, slots=True)
class TurnDone:
    """A turn is over. The script has sent `done`, if it has a learner.

    - `has_steps`: false if the turn had no steps, so there is nothing to offer;
    - `ends`: true if the script trains no further;
    - `borrowed`: the borrowed steps. The overlap has the next turn's first steps, so it is shorter
      by as many.
    """

    has_steps: bool
    ends: bool = False
    borrowed: int = 0


@dataclass(frozen=True, slots=True)
class Apply:
    """Load the mixed model into the script.

    - `changed`: the ranges of the shared vector to load, or None for the whole model;
    - `keeps_steps`: true if the script has trained on since the snapshot. Then only the change that
      the mixing made is added;
    - `is_streamed`: true if the model is streamed. Ranges are then fragments, which are overwritten
      in any case.
    """

    changed: Ranges | None
    keeps_steps: bool = False
    is_streamed: bool = False


class Do(Enum):
    """The effects that carry no data."""

    CHECK_LAYERS = auto()  # check whether the script has unfrozen further layers
    DISCONNECT = auto()  # close the connection to the learner
    ATTACH = auto()  # try to connect to a learner again
    LEAVE = auto()  # release the script's model, because no further turn comes


Event = Script | TurnDone | Received
Effect = (
    Do | Apply | Turn | Snapshot | Proceed | Undo | Evaluate | Keep | Best | Say | Refuse | Finish
)
Transition = tuple[State, list[Effect]]

# The phase that follows once the learner has accepted or undone a turn.
_AFTER_VERDICT = {Phase.OFFERING: Phase.EXCHANGING, Phase.ENDING: Phase.ENDED}


def handle(state: State, event: Event, steps: int) -> Transition:
    """Return the next state and what to do, in order. `steps` were taken since the last `done`."""
    if state.phase is Phase.LEFT:
        return state, []
    match event:
        case Script.STEPPED:
            if not state.is_turn_new:
                return state, []
            return replace(state, is_turn_new=False), [Do.CHECK_LAYERS]
        case Script.ATTACHED:
            # With an overlap of 0 in this phase, the script waits for its first turn.
            return State(Phase.EXCHANGING, round=state.round, rounds_done=state.round), []
        case Script.WAITS:
            # `must_wait` is false in ENDED. So a script that wants the final model goes back to
            # EXCHANGING, where it waits because the overlap is 0.
            phase: Phase = Phase.EXCHANGING if state.phase is Phase.ENDED else state.phase
            return replace(state, phase=phase, overlap=0), []
        case Script.GREW:
            # The shared vector gets another layout, which needs a new connection.
            return _detached(state), [Do.DISCONNECT, Do.ATTACH]
        case Script.LEAVES:
            return replace(state, phase=Phase.LEFT), [Do.DISCONNECT, Do.LEAVE]
        case TurnDone():
            if state.phase is Phase.DETACHED:
                return state, [Do.ATTACH]
            phase = Phase.ENDING if event.ends else Phase.OFFERING
            if not event.has_steps:  # the learner has nothing to judge, so do not wait for that
                phase = _AFTER_VERDICT[phase]
            overlap = max(0, state.overlap - event.borrowed)
            rounds_done = state.rounds_done if state.is_leg else state.round
            return replace(state, phase=phase, rounds_done=rounds_done, overlap=overlap), []
        case Received():
            return _on_message(state, event, steps)
        case _:
            assert_never(event)


def _on_message(state: State, message: Received, steps: int) -> Transition:
    """Load the message's model if it is new, and then answer its request."""
    model = message.model
    if model is None or model.version == state.model_version:
        return _answer(state, message.request)
    # A model that is not mixed replaces all weights, so it need not wait for the overlap's end.
    is_mixed = model.changed is not None
    is_in_overlap = steps < state.overlap and state.phase in (Phase.TRAINING, Phase.EXCHANGING)
    if is_mixed and is_in_overlap:
        return replace(state, held=message), []
    applied = replace(state, model_version=model.version, held=None)
    answered, effects = _answer(applied, message.request)
    keeps_steps = is_mixed and steps > 0
    return answered, [Apply(model.changed, keeps_steps, model.is_streamed), *effects]


def _answer(state: State, request: Request | None) -> Transition:
    """Most requests are themselves the effect."""
    match request:
        case Turn():  # it covers the rounds from `round` to `last_round`
            state = replace(state, round=request.last_round, rounds_done=request.round - 1)
            state = replace(state, phase=Phase.TRAINING, overlap=request.delay)
            is_leg = request.leg is not None  # a model cannot grow while a fragment is in flight
            return replace(state, is_leg=is_leg, is_turn_new=not is_leg), [request]
        case Snapshot(is_edited=True) if state.phase is Phase.OFFERING and state.overlap:
            return state, [request]
        case Snapshot() | Proceed() | Undo():
            return replace(state, phase=_AFTER_VERDICT.get(state.phase, state.phase)), [request]
        case Evaluate() | Keep() | Best() | Say():
            return state, [request]
        case Pause() | Resume():
            return replace(state, is_paused=isinstance(request, Pause)), []
        case Refuse():
            return _detached(state), [Do.DISCONNECT, request]
        case Finish():
            return replace(state, phase=Phase.LEFT), [request, Do.DISCONNECT, Do.LEAVE]
        case Closed():  # the connection is lost
            if state.phase is Phase.TRAINING:  # the turn's TurnDone will attach again
                return _detached(state), [Do.DISCONNECT]
            return _detached(state), [Do.DISCONNECT, Do.ATTACH]
        case None:
            return state, []
        case _:
            assert_never(request)


def _detached(state: State) -> State:
    """Return the state after the learner is lost. The current round does not count as done, because
    it may have to be repeated.
    """
    rounds_done = max(0, state.round - 1)
    return State(round=state.round, rounds_done=rounds_done, model_version=state.model_version)
