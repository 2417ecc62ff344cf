"""What follows from the members' notices and the member table."""

import pytest

from daemon.job.members import Members, Network, Reports, members_of
from learner.job import reasons

SETS = ("left_out", "ended", "stalled", "interrupted", "preparing")


def computed(reports, *, live="ab", before=None, now=5.0, silent=""):
    network = Network(lambda peer: peer in live, set(live), silent=set(silent))
    return members_of(reports, network, before=before or Members(), now=now)


@pytest.mark.parametrize(
    ("code", "if_live", "if_away"),
    [
        (reasons.ENDED, "ended", "ended"),
        (reasons.STALLED, "stalled", ""),
        (reasons.SKIPPED, "left_out stalled interrupted", "left_out"),
        (reasons.NO_SCRIPT, "left_out interrupted", "left_out"),
        (reasons.PAUSED, "left_out interrupted", "left_out"),
        (reasons.FAILED, "left_out interrupted", "left_out"),
        (reasons.PREPARING, "left_out preparing", "left_out"),
        (reasons.APPROVAL, "left_out", "left_out"),
        ("of a later release", "left_out", "left_out"),
    ],
)
def test_a_reason_code_puts_its_member_into_sets(code, if_live, if_away):
    for live, expected in (("ab", if_live), ("b", if_away)):
        members = computed(Reports({"a": code}), live=live)
        assert [name for name in SETS if "a" in getattr(members, name)] == expected.split()


def test_a_member_that_has_trained_and_is_away_is_interrupted_unless_it_is_done():
    reports = Reports({"c": reasons.ENDED}, {"d": reasons.WITHDRAWN}, trained=set("abcd"))
    members = computed(reports, live="a")
    assert (members.interrupted, members.ended_and_left) == ({"b": 5.0}, 1)


def test_an_interruption_keeps_the_time_at_which_it_began():
    reports = Reports({"a": reasons.PAUSED, "b": reasons.FAILED})
    members = computed(reports, before=Members(interrupted={"a": 1.0, "c": 2.0}))
    assert members.interrupted == {"a": 1.0, "b": 5.0}


def test_the_others_have_ended_when_none_of_them_trains():
    assert not computed(Reports({"a": reasons.ENDED})).others_ended
    assert computed(Reports({"a": reasons.STOPPED}, ended_before={"b"})).others_ended


def test_a_silent_member_counts_as_ready_unless_it_has_given_a_reason():
    reports = Reports({"c": reasons.FAILED}, ready={"a"})
    assert computed(reports, live="abcd", silent="bc").ready == {"a", "b"}
