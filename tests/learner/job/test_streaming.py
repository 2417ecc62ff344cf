from itertools import pairwise, product

import pytest

from learner.job.planning import ENOUGH_BITS, SLACK, Owner, Plan, Workload, plan_exchange
from learner.job.streaming import Fragment, stream_of

WEIGHTS = 10**8
RATE = 12.5e6  # bytes a second


def legs_of(stream, **steps):
    while stream is not None:
        yield stream.leg(**steps), stream.is_last
        stream = stream.following()


@pytest.mark.parametrize(("values", "count"), list(product([16, 17, 1001], range(3, 9))))
def test_the_fragments_have_each_value_once(values, count):
    parts = (range(values)[Fragment(number, count).part(values)] for number in range(count))
    assert [value for part in parts for value in part] == list(range(values))


@pytest.mark.parametrize(("steps", "count"), list(product([8, 10, 37], range(3, 9))))
def test_a_turn_sends_each_fragment_once_and_a_result_is_one_leg_late(steps, count):
    stream = stream_of(count, span=2, planned_span=2, drains=False)
    legs = [leg for leg, _ in legs_of(stream, turn_steps=steps, later_steps=steps)]
    assert [leg.fragment.number for leg in legs] == list(range(count))
    assert sum(leg.steps for leg in legs) == steps
    for leg, following in pairwise(legs):
        assert following.first_step == leg.first_step + leg.steps
        assert leg.overlap == following.steps >= 1
    assert legs[-1].overlap == legs[0].steps


@pytest.mark.parametrize(("span", "count"), list(product([1, 2, 5], range(3, 9))))
def test_each_fragment_leaves_once_after_the_last_step(span, count):
    stream = stream_of(count, span=span, planned_span=5, drains=True)
    legs = list(legs_of(stream, turn_steps=10 * span, later_steps=0))
    after_steps = [leg for leg, _ in legs if leg.first_step + leg.steps == 10 * span]
    assert after_steps == [leg for leg, is_last in legs if is_last]
    assert sorted(leg.fragment.number for leg in after_steps) == list(range(count))
    assert not any(leg.overlap for leg in after_steps)


def planned(*, weights=WEIGHTS, rate=RATE, round_steps=10, rounds=10_000, latency_s=0.01):
    workload = Workload(weights, 4 * weights, round_steps, rounds, True, latency_s=latency_s)
    return plan_exchange(workload, [Owner(steps_s=0.5, work_s=0.1, rate=rate)] * 4)


def test_a_streamed_turn_is_only_a_little_longer_than_its_exchanges():
    plan = planned()
    exchanges_s = 0.1 + 8 * 0.01 + ENOUGH_BITS * WEIGHTS / 8 / RATE
    assert (plan.bits, plan.fragments) == ((ENOUGH_BITS,) * 4, 8)
    assert 0.5 * (plan.rounds - 1) < SLACK * exchanges_s <= 0.5 * plan.rounds
    assert plan.rounds < planned(latency_s=None).rounds


@pytest.mark.parametrize(
    ("options", "fragments"),
    [
        ({"latency_s": 0.3}, 4),
        ({"weights": WEIGHTS // 1000, "rate": RATE / 1000}, 4),
        ({"round_steps": 1, "rounds": 50}, 4),
        ({"round_steps": 1, "rounds": 30}, 1),  # a turn has no step for each leg
        ({"latency_s": None}, 1),  # an owner cannot stream
    ],
)
def test_some_runs_get_fewer_fragments(options, fragments):
    plan = planned(**options)
    assert plan.fragments == fragments
    assert min(plan.bits) > 0


def test_a_quick_line_carries_whole_models():
    assert planned(rate=1000 * RATE, weights=WEIGHTS // 10) == Plan()
