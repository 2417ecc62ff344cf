"""What a group decides from its members' notes."""

from dataclasses import replace
from itertools import permutations

import pytest

from learner.job.forms import ChangesOfCopy, ChangesOfJoint, Whole, WholeForJoint
from learner.job.group_plan import Decision, decide
from learner.job.member_state import MemberState, Witness
from learner.job.planning import Owner, Workload
from learner.job.plans import Turn
from learner.job.reading import job_from_table

A, B, C = (letter * 52 for letter in "abc")
JOB = job_from_table({"model": {"name": "script"}, "training": {"rounds": 100}}, source="test")
WORKLOAD = Workload(10_000_000, 50_000_000, 10, 75, True)
SLOW = 6e6  # bytes a second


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


def test_all_members_find_the_same_form_and_turn():
    decisions = [replace(decided(notes(), me=me), partners=None) for me in (A, B, C)]
    assert decisions == [decisions[0]] * 3
    assert (decisions[0].form, decisions[0].next_turn == Turn(2)) == (ChangesOfJoint("base"), True)
    assert decided(notes(rate=1e10)) == Decision()


def test_the_plan_follows_the_owner_with_the_slowest_steps():
    """The others wait for it anyway, so a faster owner gains no time by smaller messages."""
    assert decided(notes(times=Owner(0.1, 0.05))) == decided(notes())
    assert decided(notes(times=Owner(100.0, 0.05))) == Decision()


def test_the_slow_sender_gets_the_fewest_bits_in_any_order_of_the_notes():
    conditions = notes(rates={A: SLOW, B: SLOW / 8})
    for order in permutations(conditions.items()):
        a, b, c = (decided(dict(order), me=me).bits for me in (A, B, C))
        assert b < a == c


def test_a_member_that_is_behind_exchanges_nothing_and_one_that_is_late_is_left_out():
    assert decided(notes(round=4), me=C) == Decision(partners=())
    assert decided(notes(round=7)).partners == (B,)
    assert decided(notes(round=4)).partners == (B,)


def test_one_member_with_another_base_enters_and_a_tie_sends_whole_messages():
    states = notes(reference_digest="other")
    for me in states:
        decision = decided(states, me=me)
        assert (decision.form, decision.agreement.entrants) == (ChangesOfJoint("base"), {C})
    del states[B]
    assert decided(states).form == WholeForJoint()


@pytest.mark.parametrize(
    ("member", "change"),
    [
        (A, {"partners": frozenset([B])}),
        (C, {"partners": frozenset([A])}),
    ],
)
def test_a_member_enters_only_if_all_holders_expect_it(member, change):
    states = notes(reference_digest="other")
    states[member] = replace(states[member], **change)
    decisions = [decided(states, me=me) for me in states]
    assert [decision.partners for decision in decisions] == [(B,), (A,), ()]
    assert len({decision.next_turn for decision in decisions}) == 1


def test_members_that_do_not_all_mix_with_each_other_gossip_in_every_round():
    apart = notes(rate=SLOW / 5, reference_digest="other", group=2)
    decision = Decision()
    for form in [ChangesOfJoint("base")] * 3 + [Whole()]:
        decision = decided(apart, last=decision)
        assert decision.form == form
    assert decision.next_turn == Turn()


@pytest.mark.parametrize(
    "of_c", [{"times": Owner(1e4, 0.05)}, {"times": Owner(1.0, 1e4)}, {"rates": {A: 10.0}}]
)
def test_a_slowness_that_no_other_member_has_seen_is_ignored(of_c):
    states = notes(**of_c)
    assert decided(states) == replace(decided(notes()), disbelieved=(C,))
    del states[B]
    assert (decided(states).form, decided(states).disbelieved) == (ChangesOfJoint("base"), ())


def test_a_script_that_follows_no_plan_leaves_compression_only():
    decision = decided(notes(follows_plan=False))
    assert (decision.form, decision.next_turn) == (ChangesOfJoint("base"), Turn())


def test_a_note_cannot_put_off_the_next_exchange():
    assert decided(notes(overlap=1_000_000)).next_turn.span == 2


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
    decision = among_neighbours(notes(rate=SLOW / 5, **of_c))
    assert (decision.form, decision.keeps_copies, decision.next_turn.span) == (form, True, 1)
    assert among_neighbours(notes(**of_c), rounds_left=0).form == Whole()


def test_a_peer_on_quick_lines_keeps_copies_only_for_a_neighbour_that_wants_it():
    assert not among_neighbours(notes(rate=1e10)).keeps_copies
    assert among_neighbours(notes(rate=1e10, wants_copies=True)).keeps_copies
