import dataclasses

import pytest

from daemon.job.monitors.convergence import Convergence
from daemon.job.state.round_result import RoundResult
from learner.job.settings import Training

WANTED = Training(
    converged_change=0.01, converged_distance=0.1, converged_rounds=3, on_converged="stop"
)


def after(rounds, wanted=WANTED, **more):
    """Whether training stops after these rounds, and the rounds in which it reports convergence."""
    reported = []
    convergence = Convergence(wanted, lambda kind, data: reported.append(data["round"]))
    for number, (change, distance) in enumerate(rounds, 1):
        result = RoundResult(number, change=change, consensus_distance=distance, **more)
        verdict = convergence.add(result)
    return verdict.stop, reported


@pytest.mark.parametrize(
    ("rounds", "reached"),
    [
        ([(0.005, 0.05)] * 2, False),
        ([(0.005, 0.05)] * 3, True),
        ([(0.005, 0.05)] * 2 + [(0.02, 0.05)] + [(0.005, 0.05)] * 2, False),
        ([(0.005, 0.2)] * 5, False),
        ([(None, 0.05)] * 5, False),
        ([(0.005, None)] * 5, False),
    ],
)
def test_enough_successive_rounds_must_meet_both_thresholds(rounds, reached):
    assert after(rounds)[0] is reached


def test_convergence_is_reported_once_until_it_is_lost():
    rounds = [*[(0.005, 0.05)] * 4, (0.5, 0.05), *[(0.005, 0.05)] * 3]
    assert after(rounds) == (True, [3, 8])


def test_only_a_job_that_says_so_stops():
    wanted = dataclasses.replace(WANTED, on_converged=Training().on_converged)
    assert after([(0.005, 0.05)] * 3, wanted) == (False, [3])


def test_rounds_from_before_a_restart_do_not_count():
    assert after([(0.005, 0.05)] * 5, is_restored=True) == (False, [])


def test_without_thresholds_nothing_converges():
    assert after([(0.0, 0.0)] * 10, Training(on_converged="stop")) == (False, [])
