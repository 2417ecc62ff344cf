import pytest

from daemon.job.state.network_splits import leads, repeats, size_after
from daemon.job.state.round_result import RoundResult


@pytest.mark.parametrize(
    ("round", "size", "taken"),
    [
        (101, 8, False),  # a partner
        (102, 8, True),
        (98, 8, False),
        (110, 1, True),  # a small group is a little ahead: nothing is lost
        (300, 3, False),  # a small group ran far ahead
        (300, 7, True),
        (300, 0, True),  # version 12 does not tell
        (50, 0, False),
    ],
)
def test_the_higher_round_counts_unless_a_small_group_ran_far_ahead(round, size, taken):
    found = leads(round, size, my_round=100, my_size=8, lead=1, rounds=1000)
    assert found is taken


@pytest.mark.parametrize(("mine", "theirs"), [((300, 3), (100, 8)), ((110, 3), (100, 8))])
def test_of_two_groups_one_takes_up_the_others_round(mine, theirs):
    there = leads(*theirs, my_round=mine[0], my_size=mine[1], lead=1, rounds=1000)
    here = leads(*mine, my_round=theirs[0], my_size=theirs[1], lead=1, rounds=1000)
    assert there is not here


def test_the_size_of_a_group_follows_slowly():
    assert size_after(0, 8, 1.0) == 8
    assert size_after(8, 2, 1.0) == pytest.approx(7.9)
    assert size_after(8, 2, 600.0) == pytest.approx(6.2)


@pytest.mark.parametrize(("numbers", "times"), [((), 0), ((1, 2), 0), ((5, 6, 6, 6), 2)])
def test_a_round_that_was_done_again_is_counted(numbers, times):
    assert repeats([RoundResult(number) for number in numbers]) == times
