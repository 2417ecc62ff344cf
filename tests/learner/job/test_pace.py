"""As how many steps a round by the clock counts, what sites tell, and which jobs are refused."""

import pytest

from learner.job.pace import (
    MAX_EXPECTED_SCALE,
    MAX_SCALE,
    MAX_STEPS,
    OwnPace,
    Pace,
    carried,
    effect,
    effective_steps,
    scale,
)
from learner.job.reading import job_from_table
from learner.job.settings import Job
from learner.schema import SchemaError


def agreed(steps, weights=None, momentum=0.0, is_robust=False):
    paces = list(zip(steps, weights or [1] * len(steps), strict=True))
    return effective_steps(paces, momentum=momentum, is_robust=is_robust)


@pytest.mark.parametrize("momentum", [0.0, 0.5, 0.9, 0.9999])
@pytest.mark.parametrize("steps", [1, 2, 7, 300])
def test_the_factors_are_those_of_nesterovs_steps(steps, momentum):
    def moved(gradient, buffer):
        total = 0.0
        for _ in range(steps):
            buffer = momentum * buffer + gradient
            total += gradient + momentum * buffer
        return total

    assert effect(steps, momentum) == pytest.approx(moved(1, 0))
    assert carried(steps, momentum) == pytest.approx(moved(0, 1))
    assert agreed([steps] * 3, momentum=momentum) == steps


@pytest.mark.parametrize(
    ("steps", "expected"),
    [([], 0), ([0], 0), ([0, 7], 7), ([20, 20, 20, 5], 11), ([1000] * 99 + [1], 3), ([1, 900], 1)],
)
def test_a_round_counts_as_the_harmonic_mean_within_reach_of_the_slowest_site(steps, expected):
    assert agreed(steps) == expected


@pytest.mark.parametrize("momentum", [0.0, 0.9])
@pytest.mark.parametrize("weights", [[1, 1, 1, 1], [900, 30, 30, 40], [1, 500, 500, 500]])
@pytest.mark.parametrize("steps", [[5, 20, 20, 20], [1, 400, 500, MAX_STEPS], [9, 3, 80, 10]])
def test_the_joint_change_is_never_stretched(steps, weights, momentum):
    effective = agreed(steps, weights, momentum)
    scales = [scale(one, effective, momentum) for one in steps]
    assert max(scales) <= MAX_EXPECTED_SCALE + 1e-6
    assert sum(s * w for s, w in zip(scales, weights, strict=True)) <= sum(weights) + 1e-6


def test_claims_of_others_have_a_bounded_effect():
    assert agreed([100, 100, 100, MAX_STEPS]) == 133
    assert agreed([100, 100, 100, 1], is_robust=True) == agreed([100, 100, 100, 25]) == 57
    assert scale(1, MAX_STEPS, 0.9) == MAX_SCALE


@pytest.mark.parametrize(
    "text",
    ["", "1 2", "1 0 0", "1 -2 0", "1 2.5 0", "1 ２ 0", "1 2 0\n", "1 2 999999999", "9" * 999],
)
def test_what_no_site_can_have_is_no_pace(text):
    assert Pace.read(text) is None


def test_a_pace_counts_from_its_round_until_it_expires():
    pace = Pace.read(Pace(50, 8, 3).text)
    assert [pace.at(round, 5.0) for round in (29, 49, 50, 70, 71)] == [0, 3, 8, 8, 0]


def test_a_site_tells_lasting_changes_and_repeats_its_pace_before_it_expires():
    own, steps = OwnPace(5.0), [20, 21, 2, 19, 20, 10, 10, *[11] * 10]
    told = [pace for round, one in enumerate(steps, 1) if (pace := own.after(round, one))]
    assert told == [Pace(2, 20), Pace(8, 10, 20), Pace(18, 11, 10)]


@pytest.mark.parametrize(
    ("table", "reason"),
    [
        ({"privacy": {"mechanism": "records"}}, "a private job keeps fixed steps"),
        ({"training": {"mode": "async"}}, "is for sync mode"),
        ({"training": {"passes": 5}}, "training.passes"),
        ({"training": {"local_epochs": 1}}, "training.local_epochs"),
        ({"algorithm": "dpsgd", "training": {"delay": 1}}, "training.delay"),
        ({"training": {"round_s": 0.001}}, "at least 0.1"),
        ({"algorithm": "gt"}, "at most one step"),
        ({"algorithm": "gradient-gossip"}, "at most one step"),
        ({"algorithm": "mine:Algorithm"}, "from outside"),
        ({"gossip": {"fragments": 2}}, "with fragments"),
    ],
)
def test_a_job_that_cannot_go_by_the_clock_is_told_why(table, reason):
    training = {"round_s": 1.0, **table.get("training", {})}
    with pytest.raises(SchemaError) as raised:
        job_from_table({**table, "training": training}, source="test")
    (problem,) = raised.value.problems
    assert problem.key == "training.round_s"
    assert reason in problem.message


def test_other_jobs_keep_their_text():
    assert "round_s" not in Job().to_json()
