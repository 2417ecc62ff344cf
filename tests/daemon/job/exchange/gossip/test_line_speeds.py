"""Measuring a line, and comparing it with those of the neighbours."""

import math

import pytest

from daemon.job.exchange.gossip.line_speeds import KEPT_MEASUREMENTS, LineSpeeds, line_time_s
from daemon.job.state.messages import MIX, Announce
from daemon.job.state.waiting import Transfer


def transfer(began_s, until_s, percent=100):
    made = Transfer(began_s)
    made.on_progress(percent, 100, until_s)
    return made


@pytest.mark.parametrize(
    ("spans", "time_s"),
    [
        ([], 0),
        ([(0, 5, 0), (3, 3)], 0),
        ([(0, 10), (10, 20)], 10),
        ([(0, 40)] * 4, 10),
        ([(0, 4, 10)] * 4, 10),
        ([(0, 1), (0, 100)], 1 / 1.01),
    ],
)
def test_a_line_has_the_same_time_however_it_is_shared(spans, time_s):
    assert line_time_s(transfer(*span) for span in spans) == pytest.approx(time_s)


@pytest.mark.parametrize(
    ("own_s", "told_s", "work_s", "is_slow"),
    [
        (10, [1, 10, 10], 0, True),
        (10, [6, 10, 10], 0, False),
        (10, [1, 10, 10], 60, False),
        (10, [0, 0], 0, False),
        (1, [0.01], 0, False),
    ],
)
def test_a_line_is_slow_only_if_it_costs_a_round_much_time(own_s, told_s, work_s, is_slow):
    speeds = LineSpeeds()
    speeds.measure([transfer(0, own_s)], work_s=work_s)
    for peer, time_s in enumerate(told_s):
        speeds.on_announced(str(peer), time_s)
    assert speeds.is_slow(speeds.own_s) == is_slow


def test_a_line_stays_slow_after_a_round_with_long_work_or_few_partners():
    speeds = LineSpeeds()
    speeds.on_announced("fast", 1)
    for work_s in (1, 9):
        speeds.measure([transfer(0, 10)], work_s=work_s)
        assert speeds.is_slow(speeds.own_s)


def test_a_line_becomes_slower_only_after_many_measurements():
    speeds, seen_s = LineSpeeds(), []
    for time_s in [1, *[10] * KEPT_MEASUREMENTS, 2]:
        speeds.measure([transfer(0, time_s)], work_s=0)
        seen_s.append(speeds.own_s)
    assert seen_s == [*[1] * KEPT_MEASUREMENTS, 10, 2]


@pytest.mark.parametrize(("is_blocked", "rounds"), [(True, 0), (False, KEPT_MEASUREMENTS)])
def test_the_time_of_a_neighbour_ends_when_it_is_blocked_or_long_gone(is_blocked, rounds):
    speeds, slow = LineSpeeds(lambda peer: is_blocked and peer == "gone"), []
    speeds.on_announced("gone", 1e-9)
    for _ in range(rounds + 1):
        speeds.on_announced("here", 10)
        speeds.measure([transfer(0, 10)], work_s=0)
        slow.append(speeds.is_slow(speeds.own_s))
    assert slow == [*[True] * rounds, False]


@pytest.mark.parametrize("line_s", [-1.0, math.nan, math.inf])
def test_an_impossible_time_is_refused(line_s):
    with pytest.raises(ValueError, match="out of range"):
        Announce("1-job", 1, MIX, 4, line_s=line_s)
