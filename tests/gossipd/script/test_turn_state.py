"""The transitions of a script's state machine."""

import pytest

from gossipd.script.transport.requests import (
    Closed,
    Evaluate,
    Finish,
    Model,
    Pause,
    Proceed,
    Received,
    Refuse,
    Resume,
    Say,
    Snapshot,
    Turn,
    Undo,
    read_request,
)
from gossipd.script.turns.turn_state import Apply, Do, Phase, Script, State, TurnDone, handle

TURN = Turn(round=2, rounds=3, steps=4, delay=2)
CHANGED = [(0, 4)]
MIXED = Received(TURN, Model(1, CHANGED))


@pytest.mark.parametrize(
    ("before", "event", "after", "effects"),
    [
        ("DETACHED", Script.ATTACHED, "EXCHANGING", []),
        ("DETACHED", TurnDone(False), "DETACHED", [Do.ATTACH]),
        ("EXCHANGING", Received(TURN), "TRAINING", [TURN]),
        ("EXCHANGING", Received(Evaluate()), "EXCHANGING", [Evaluate()]),
        ("EXCHANGING", Received(Closed()), "DETACHED", [Do.DISCONNECT, Do.ATTACH]),
        ("TRAINING", TurnDone(True), "OFFERING", []),
        ("TRAINING", TurnDone(False), "EXCHANGING", []),
        ("TRAINING", TurnDone(True, ends=True), "ENDING", []),
        ("TRAINING", TurnDone(False, ends=True), "ENDED", []),
        ("TRAINING", Received(Say("a")), "TRAINING", [Say("a")]),
        ("TRAINING", Received(None), "TRAINING", []),
        ("TRAINING", Received(Closed()), "DETACHED", [Do.DISCONNECT]),
        ("TRAINING", Received(Finish("a")), "LEFT", [Finish("a"), Do.DISCONNECT, Do.LEAVE]),
        ("TRAINING", Script.GREW, "DETACHED", [Do.DISCONNECT, Do.ATTACH]),
        ("TRAINING", Script.LEAVES, "LEFT", [Do.DISCONNECT, Do.LEAVE]),
        ("OFFERING", Received(Snapshot()), "EXCHANGING", [Snapshot()]),
        ("OFFERING", Received(Undo(), Model(1, None)), "EXCHANGING", [Apply(None), Undo()]),
        ("OFFERING", Received(TURN), "TRAINING", [TURN]),
        ("OFFERING", Received(Refuse("a")), "DETACHED", [Do.DISCONNECT, Refuse("a")]),
        ("ENDING", Received(Snapshot()), "ENDED", [Snapshot()]),
        ("ENDED", Script.WAITS, "EXCHANGING", []),
        ("LEFT", Script.LEAVES, "LEFT", []),
    ],
)
def test_transitions(before, event, after, effects):
    state, found = handle(State(Phase[before]), event, 0)
    assert (state.phase, found) == (Phase[after], effects)


@pytest.mark.parametrize(
    ("overlap", "steps", "event", "waits", "effects"),
    [
        (0, 0, MIXED, True, [Apply(CHANGED), TURN]),
        (2, 1, MIXED, False, []),
        (2, 2, MIXED, True, [Apply(CHANGED, keeps_steps=True), TURN]),
        (2, 1, Received(TURN, Model(1, None)), False, [Apply(None), TURN]),
        (2, 1, Received(Evaluate(), Model(0, [])), False, [Evaluate()]),
    ],
)
def test_a_mixed_model_is_applied_when_the_lag_is_over(overlap, steps, event, waits, effects):
    state = State(Phase.EXCHANGING, overlap=overlap, model_version=0)
    assert state.must_wait(steps) == waits
    state, found = handle(state, event, steps)
    assert found == effects
    assert state.held == (None if effects else event)


def test_an_overlap_begins_at_the_edited_snapshot():
    edited = Received(Snapshot(is_edited=True))
    state, _ = handle(State(Phase.OFFERING, overlap=2, model_version=0), edited, 0)
    assert state.must_wait(0)
    state, effects = handle(state, Received(Proceed(), Model(1, CHANGED)), 0)
    assert effects == [Apply(CHANGED), Proceed()]
    assert not state.must_wait(0)
    for without_overlap in State(Phase.OFFERING), State(Phase.ENDING, overlap=2):
        assert handle(without_overlap, edited, 0)[0].phase in (Phase.EXCHANGING, Phase.ENDED)


@pytest.mark.parametrize(("overlap", "borrowed", "left"), [(29, 0, 29), (29, 8, 21), (3, 8, 0)])
def test_borrowed_steps_shorten_the_lag(overlap, borrowed, left):
    state, _ = handle(State(Phase.TRAINING, overlap=overlap), TurnDone(True, borrowed=borrowed), 0)
    assert state.overlap == left


def test_a_script_that_stops_within_its_lag_gets_the_held_model():
    state, _ = handle(State(Phase.EXCHANGING, overlap=2), MIXED, 1)
    state, _ = handle(state, Script.WAITS, 1)
    assert state.must_wait(1)
    state, effects = handle(state, state.held, 1)
    assert effects == [Apply(CHANGED, keeps_steps=True), TURN]
    assert state.held is None


@pytest.mark.parametrize("end", [Resume(), Closed(), Finish("a")])
def test_a_pause_ends(end):
    state, _ = handle(State(Phase.TRAINING), Received(Pause()), 1)
    assert state.must_wait(1)
    assert not handle(state, Received(end), 1)[0].must_wait(1)


def test_layers_are_checked_once_in_a_turn():
    state, _ = handle(State(Phase.EXCHANGING), MIXED, 0)
    for expected in ([Do.CHECK_LAYERS], []):
        state, effects = handle(state, Script.STEPPED, 0)
        assert effects == expected


def test_messages_of_other_releases_are_read():
    assert read_request({"kind": "write", "later": 1}) == Received(Snapshot())
    later = {"kind": "later", "model": 3, "replace": True, "changed": [], "joint": False}
    assert read_request(later) == Received(None, Model(3, None))
