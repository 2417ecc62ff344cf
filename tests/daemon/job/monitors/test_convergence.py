import pytest

from daemon.job.monitors.convergence import Convergence
from learner.job.settings import Training

WANTED = Training(converged_change=0.01, converged_distance=0.1, converged_rounds=3)


def after(*rounds):
    convergence = Convergence(WANTED)
    for change, distance in rounds:
        convergence.add(change, distance)
    return convergence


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
    assert after(*rounds).reached is reached


def test_convergence_is_reported_once_until_it_is_lost():
    convergence = after(*[(0.005, 0.05)] * 3)
    assert convergence.is_news()
    assert not convergence.is_news()
    convergence.add(0.5, 0.05)
    for _ in range(3):
        convergence.add(0.005, 0.05)
    assert convergence.is_news()


def test_without_thresholds_nothing_converges():
    convergence = Convergence(Training())
    for _ in range(10):
        convergence.add(0.0, 0.0)
    assert not convergence.reached
