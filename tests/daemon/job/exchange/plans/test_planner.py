"""The planner's turns and ways, without nodes."""

from dataclasses import replace

import pytest

from daemon.job.exchange.plans.planner import Gossip, Kernels, Planner, Reference, Situation, Slices
from daemon.job.state.messages import Conditions
from learner.job.forms import ChangesOfCopy, Whole
from learner.job.member_state import MemberState, Witness
from learner.job.planning import Owner
from learner.job.plans import UNPLANNED, Turn, workload_of
from learner.job.reading import job_from_table
from learner.slices.succession import Terms

MEMBERS = A, B, C = tuple(letter * 52 for letter in "abc")
WEIGHTS = 10_000_000
ROUNDS = 100
SLOW = 4e6  # bytes a second
FAST = 4e11


def planner_of(me=A, *, resumed_span=1, kernels=Kernels.LOADED, **plan):
    table = {"model": {"name": "script"}, "training": {"rounds": ROUNDS, "local_steps": 10}}
    job = job_from_table(table | {"plan": plan or {"auto": True}}, source="test")
    terms = Terms(job, workload_of(job, WEIGHTS, 5 * WEIGHTS), WEIGHTS)
    planner = Planner(me, terms, resumed_span=resumed_span)
    planner.kernels = kernels
    return planner


def begun(planner, number=1, *, is_planned=True):
    planner.begin(number, is_planned=is_planned, partners=(B, C), last_round=ROUNDS)
    return planner


def situation(planner, rate=SLOW, **changes):
    state = MemberState(planner.exchange_round, 0, "base", 1, True, {}, False, Owner(1.0, 0.05))
    states = {
        member: replace(
            state,
            rates={other: rate for other in MEMBERS if other != member},
            partners=frozenset(MEMBERS) - {member},
            witness=Witness(100.0, 1e5),
        )
        for member in MEMBERS
    }
    completed = planner.exchange_round - planner.turn.span
    return replace(Situation(states, completed, ROUNDS, 0, True, False, False), **changes)


def note_of(round, span):
    return Conditions("1-a", round, span, 0, "", 1, 1.0, 0.0, {}, True, {}, False)


def gossip(planner, **changes):
    """Take the rest of a turn in which all send whole models."""
    way = planner.choose(situation(planner, **changes))
    assert isinstance(way, Gossip)
    planner.on_encoded(way.decision)
    assert planner.reference is None
    planner.on_mixed(planner.exchange_round, Reference(""), mixed_with=(B, C))
    return way.decision


def test_quick_lines_need_no_kernels_and_change_nothing():
    planner = begun(planner_of(kernels=Kernels.UNTRIED))
    assert gossip(planner, rate=FAST).form == Whole()
    assert planner.metrics() is None
    assert begun(planner, 2).turn == Turn()


def test_on_slow_lines_all_members_found_the_same_history():
    planners = [begun(planner_of(me)) for me in MEMBERS]
    first, *others = (planner.choose(situation(planner)) for planner in planners)
    assert len(first.first_head.members) == 3
    assert others == [first, first]


def test_the_kernels_are_asked_for_once_and_without_them_the_turns_only_grow():
    planner = begun(planner_of(kernels=Kernels.UNTRIED))
    assert planner.choose(situation(planner)) is None
    planner.kernels = Kernels.MISSING
    assert gossip(planner, sees_history=True).form == Whole()
    assert begun(planner, 2).turn.span > 1


def test_a_neighbours_history_is_joined_even_on_quick_lines():
    planner = begun(planner_of())
    assert planner.choose(situation(planner, FAST, sees_history=True)) == Slices()


@pytest.mark.parametrize("obstacle", [{"is_announced": True}, {"has_plan": False}], ids=str)
def test_no_history_is_founded_beside_a_whole_model_or_without_a_plan(obstacle):
    assert gossip(begun(planner_of()), **obstacle).form == Whole()


def test_a_repeated_turn_founds_no_second_history_but_the_next_turn_does():
    planner = begun(planner_of())
    planner.on_contributed(planner.choose(situation(planner)), completed=0)
    gossip(begun(planner))
    assert planner.choose(situation(begun(planner, 2))).first_head is not None


def test_neighbours_in_a_graph_send_changes_of_their_copies():
    planner = planner_of(bits=4.0)
    planner.is_with_all = False
    decision = gossip(begun(planner), sees_history=True)
    assert (decision.form, decision.bits) == (ChangesOfCopy("base"), 4.0)


def test_an_agreed_turn_is_taken_even_if_the_plan_has_ended():
    planner = begun(planner_of(rounds=4))
    gossip(planner)
    assert begun(planner, 2, is_planned=False).exchange_round == 5
    planner.begin_anew()
    assert begun(planner, 6, is_planned=False).turn == UNPLANNED


def test_the_first_turn_covers_a_checkpoints_unmixed_rounds_up_to_the_runs_end():
    assert begun(planner_of(resumed_span=4), 9).exchange_round == 12
    assert begun(planner_of(resumed_span=4), ROUNDS - 1).exchange_round == ROUNDS


def test_only_a_member_that_has_missed_the_last_exchange_adopts_the_others_turn():
    planner = planner_of(rounds=4)
    for peer in (B, C):
        planner.notes.add(peer, note_of(12, span=4), completed=8)
    assert planner.lead == 4
    assert begun(planner, 11).turn == Turn(2)
    planner.on_mixed(10, Reference(""), mixed_with=(B, C), after_slices=Turn(3))
    assert begun(planner, 11).turn == Turn(3)


def test_a_note_with_an_impossible_round_is_neither_awaited_nor_followed():
    planner = planner_of(rounds=4)
    planner.notes.add(B, note_of(90, span=4), completed=0)
    assert begun(planner).turn == Turn()
    assert (planner.is_ahead(B), planner.doubts(B)) == (True, True)
    assert (planner.is_ahead(C), planner.doubts(C)) == (False, False)


def test_one_member_of_the_last_exchange_is_doubted_until_this_peer_has_jumped():
    planner = begun(planner_of())
    gossip(planner, rate=FAST)
    assert planner.doubts(B)
    planner.begin_anew()
    assert not planner.doubts(B)
    assert (planner.exchange_round, planner.reference) == (0, None)
