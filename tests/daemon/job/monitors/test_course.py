"""When a model counts as worse than before."""

import random

import pytest

from daemon.job.monitors.course import WINDOW, WORSE, Course
from daemon.job.state.round_result import RoundResult


class Watched:
    """A Course, with its current warning."""

    def __init__(self, samples):
        self.course, self.warning = Course(samples), ""

    def add(self, number, figures):
        """Returns whether the warning begins with this round."""
        before, verdict = self.warning, self.course.add(RoundResult(number, **figures))
        self.warning = verdict.warnings.get(WORSE, before)
        return bool(self.warning) and not before


def run(values, samples=1000, key="accuracy_after"):
    course = Watched(samples)
    began = [n for n, value in enumerate(values, 1) if course.add(n, {key: value})]
    return course, began


def test_a_model_that_falls_for_long_is_worse_once_with_its_best_round():
    rising = [0.5 + 0.04 * n for n in range(12)]
    course, began = run([*rising, *[0.97] * 8, *[0.97 - 0.005 * n for n in range(20)]])
    assert len(began) == 1
    assert course.warning == (
        "the accuracy on held-out samples has fallen to 88.5 %; around round 15 it was 97.0 %"
    )
    for number in range(60, 70):
        course.add(number, {"accuracy_after": 0.98})
    assert course.warning == ""


@pytest.mark.parametrize("samples", [40, 400, 4000])
def test_chance_is_no_fall(samples):
    rng = random.Random(samples)
    draws = [sum(rng.random() < 0.9 for _ in range(samples)) / samples for _ in range(300)]
    assert run(draws, samples)[1] == []


def test_a_regression_has_a_loss_only():
    course, began = run([*[1.0] * WINDOW, *[1.3] * WINDOW], key="test_loss")
    assert len(began) == 1
    assert (
        course.warning == "the loss on held-out samples has risen to 1.3; around round 3 it was 1"
    )


def test_rounds_without_an_evaluation_and_infinite_losses_say_nothing():
    assert run([None, float("nan"), float("inf")] * 9, key="test_loss")[0].warning == ""


def test_a_restart_remembers_the_best_round():
    course = Watched(1000)
    for n in range(1, 9):
        course.add(n, {"accuracy_after": 0.9, "is_restored": True})
    assert not any(course.add(n, {"accuracy_after": 0.8}) for n in range(9, 9 + 1))
    assert any(course.add(n, {"accuracy_after": 0.8}) for n in range(10, 14))
