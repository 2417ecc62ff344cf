"""What a group decides from its members' notes."""

from dataclasses import replace

import pytest

from learner.job.forms import ChangesOfCopy, Whole
from learner.job.group_plan import Decision, decide
from learner.job.member_state import MemberState, Witness, disbelieved
from learner.job.planning import Owner, Workload
from learner.job.plans import Turn
from learner.job.reading import job_from_table

A, B, C = (letter * 52 for letter in "abc")
JOB = job_from_table({"model": {"name": "script"}, "training": {"rounds": 100}}, source="test")
WORKLOAD = Workload(10_000_000, 50_000_000, 10, 100, True)
SLOW = 4e7  # bytes a second


def notes(rate=SLOW, **of_c):
    rates = {member: rate for member in (A, B, C)}
    note = MemberState(5, 0, "base", 1, True, {}, False, Owner(1.0, 0.05), rates)
    note = replace(note, partners=frozenset((A, B, C)), witness=Witness(100.0, 1e5))
    return {A: note, B: note, C: replace(note, **of_c)}


def decided(conditions, *, me=A, rounds_left=95, last=Decision()):  # noqa: B008 (frozen)
    return decide(
        JOB, WORKLOAD, conditions, me=me, is_with_all=True, rounds_left=rounds_left, last=last
    )


def among_neighbours(conditions, rounds_left=95):
    return decide(
        JOB, WORKLOAD, conditions, me=A, is_with_all=False, last=Decision(), rounds_left=rounds_left
    )


def test_all_members_find_the_same_turn_for_whole_models():
    decisions = [decided(notes(), me=me) for me in (A, B, C)]
    assert decisions == [Decision(next_turn=Turn(3))] * 3
    assert decided(notes(rate=1e10)) == Decision()


@pytest.mark.parametrize("cause", ["wants_whole", "lacks_link"])
def test_members_with_different_partners_share_no_span_if_the_cause_is_known(cause):
    assert decided(notes(group=2)).next_turn == Turn(3)
    assert decided(notes(group=2, **{cause: True})).next_turn == Turn()


def test_the_plan_follows_the_owner_with_the_slowest_steps():
    """The others wait for it anyway, so a faster owner gains no time by smaller messages."""
    assert decided(notes(times=Owner(0.1, 0.05))) == decided(notes())
    assert decided(notes(times=Owner(100.0, 0.05))) == Decision()


def test_a_member_that_is_behind_exchanges_nothing_and_one_that_is_late_is_left_out():
    assert decided(notes(round=4), me=C) == Decision(sits_out=True)
    assert decided(notes(round=7)) == decided(notes(round=4)) == decided(notes())


def test_members_that_do_not_all_mix_with_each_other_gossip_in_every_round():
    apart = notes(group=2)
    first = decided(apart)
    assert (first.next_turn, decided(apart, last=first).next_turn) == (Turn(3), Turn())


@pytest.mark.parametrize(
    "of_c", [{"times": Owner(1e4, 0.05)}, {"times": Owner(1.0, 1e4)}, {"rates": {A: 10.0}}]
)
def test_a_slowness_that_no_other_member_has_seen_is_ignored(of_c):
    states = notes(**of_c)
    assert (decided(states), disbelieved(states)) == (decided(notes()), (C,))
    del states[B]
    assert (decided(states).next_turn, disbelieved(states)) == (Turn(3), ())


def test_a_script_that_follows_no_plan_keeps_turns_of_one_round():
    assert decided(notes(follows_plan=False)).next_turn == Turn()


def test_a_note_cannot_put_off_the_next_exchange():
    assert decided(notes(overlap=1_000_000)).next_turn.span == 3


def test_steps_that_take_no_time_are_none():
    conditions = {
        member: replace(note, times=Owner(5e-324, 0.05)) for member, note in notes().items()
    }
    assert decided(conditions) == Decision()


@pytest.mark.parametrize(
    ("of_c", "form"),
    [
        ({}, ChangesOfCopy("base")),
        ({"reference_digest": "", "copies": {A: "base"}}, ChangesOfCopy("base")),
        ({"reference_digest": "", "copies": {A: "older"}}, Whole()),
        ({"reference_digest": ""}, Whole()),
    ],
)
def test_neighbours_get_changes_only_if_all_have_the_copy(of_c, form):
    decision = among_neighbours(notes(rate=SLOW / 30, **of_c))
    assert (decision.form, decision.keeps_copies, decision.next_turn.span) == (form, True, 1)
    assert among_neighbours(notes(**of_c), rounds_left=0).form == Whole()


def test_a_peer_on_quick_lines_keeps_copies_only_for_a_neighbour_that_wants_it():
    assert not among_neighbours(notes(rate=1e10)).keeps_copies
    assert among_neighbours(notes(rate=1e10, wants_copies=True)).keeps_copies
