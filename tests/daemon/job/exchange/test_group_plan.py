"""What a group decides from its members' notes."""

from itertools import permutations

import msgspec
import pytest

from daemon.job.exchange.group_plan import (
    GOSSIP,
    OF_COPY,
    WHOLE,
    Decision,
    decide,
    decide_among_neighbours,
)
from daemon.job.state.messages import Conditions
from learner.job.planning import Workload
from learner.job.plans import Turn
from learner.job.reading import job_from_table
from overlay.identity.ids import short

A, B, C = (letter * 52 for letter in "abc")
JOB = job_from_table({"model": {"name": "script"}, "training": {"rounds": 100}}, source="test")
WORKLOAD = Workload(10_000_000, 50_000_000, 10, 100, False)
SLOW = 6e6  # bytes a second


def notes(rate=SLOW, **of_c):
    rates = {short(member): rate for member in (A, B, C)}
    note = Conditions("0" * 16, 5, 1, 0, "base", 1, 1.0, 0.05, rates, True, {}, False)
    return {A: note, B: note, C: msgspec.structs.replace(note, **of_c)}


def decided(conditions, *, me=A, rounds_left=95, last=Decision()):  # noqa: B008 (frozen)
    return decide(JOB, WORKLOAD, conditions, me=me, rounds_left=rounds_left, last=last)


def among_neighbours(conditions, rounds_left=95):
    return decide_among_neighbours(JOB, WORKLOAD, conditions, me=A, rounds_left=rounds_left)


def test_all_members_find_the_same_form_and_turn():
    decisions = [decided(notes(), me=me) for me in (A, B, C)]
    assert decisions == [decisions[0]] * 3
    assert (decisions[0].form, decisions[0].next_turn.overlap > 0) == ("base", True)
    assert decided(notes(rate=1e10)) == Decision()


def test_the_plan_follows_the_owner_with_the_slowest_steps():
    """The others wait for it anyway, so a faster owner gains no time by smaller messages."""
    assert decided(notes(steps_s=0.1)) == decided(notes())
    assert decided(notes(steps_s=100.0)) == Decision()


def test_the_slow_sender_gets_the_fewest_bits_in_any_order_of_the_notes():
    conditions = notes(rates={short(A): SLOW, short(B): SLOW / 5})
    for order in permutations(conditions.items()):
        a, b, c = (decided(dict(order), me=me).bits for me in (A, B, C))
        assert b < a == c


def test_another_base_is_repaired_by_whole_messages():
    assert decided(notes(base="other")).form == WHOLE


def test_members_that_do_not_all_mix_with_each_other_gossip_in_every_round():
    apart = notes(rate=SLOW / 5, base="other", group=2)
    first = decided(apart)
    assert (first.form, first.next_turn.span) == (WHOLE, 2)
    second = decided(apart, last=first)
    assert (second.form, second.next_turn) == (GOSSIP, Turn())


def test_a_script_that_follows_no_plan_leaves_compression_only():
    decision = decided(notes(follows_plan=False))
    assert (decision.form, decision.next_turn) == ("base", Turn())


def test_a_note_cannot_put_off_the_next_exchange():
    assert decided(notes(overlap=1_000_000)).next_turn.span == 3


def test_steps_that_take_no_time_are_none():
    conditions = {
        member: msgspec.structs.replace(note, steps_s=5e-324) for member, note in notes().items()
    }
    assert decided(conditions) == Decision()


@pytest.mark.parametrize(
    ("of_c", "form"),
    [
        ({}, OF_COPY + "base"),
        ({"base": "", "copies": {short(A): "base"}}, OF_COPY + "base"),
        ({"base": "", "copies": {short(A): "older"}}, GOSSIP),
        ({"base": ""}, GOSSIP),
    ],
)
def test_neighbours_get_changes_only_if_all_have_the_copy(of_c, form):
    decision = among_neighbours(notes(rate=SLOW / 5, **of_c))
    assert (decision.form, decision.keeps_copies, decision.next_turn.span) == (form, True, 1)
    assert among_neighbours(notes(**of_c), rounds_left=0).form == GOSSIP


def test_a_peer_on_quick_lines_keeps_copies_only_for_a_neighbour_that_wants_it():
    assert not among_neighbours(notes(rate=1e10)).keeps_copies
    assert among_neighbours(notes(rate=1e10, wants_copies=True)).keeps_copies
