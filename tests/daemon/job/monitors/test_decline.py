"""When a model counts as worse than before."""

import random

import pytest

from daemon.job.monitors.decline import WINDOW, WORSE, Decline
from daemon.job.state.round_result import RoundResult


class Watched:
    """A Decline, with its current warning."""

    def __init__(self, samples):
        self.decline, self.warning = Decline(samples), ""

    def add(self, number, figures):
        """Returns whether the warning begins with this round."""
        before, verdict = self.warning, self.decline.add(RoundResult(number, **figures))
        self.warning = str(verdict.warnings.get(WORSE, before))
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
        "the last models' mean accuracy on held-out records has fallen to 88.5 %; around round 15"
        " it was"
        " 97.0 %, the best on these records"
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
    assert course.warning.startswith(
        "the last models' mean loss on held-out records has risen to 1.3; around round 3 it was 1"
    )


def of_halves(pairs, groups=1000):
    """The warning after rounds with these accuracies on the records that choose and that report."""
    course = Watched(0)
    for number, (choosing, reporting) in enumerate(pairs, 1):
        halves = {
            "choosing": {} if choosing is None else {"accuracy": choosing},
            "reporting": {"accuracy": reporting, "groups": groups},
        }
        course.add(number, halves)
    return course.warning


def test_the_best_rounds_are_chosen_on_one_half_and_reported_on_the_other():
    assert of_halves([(0.95, 0.8)] * 5 + [(0.8, 0.8)] * 5) == ""
    assert of_halves([(0.7, 0.95)] * 5 + [(0.8, 0.8)] * 5) == ""
    assert of_halves([(0.95, 0.9)] * 5 + [(0.7, 0.75)] * 5).endswith(
        "has fallen to 75.0 %; around round 3 it was 90.0 %"
    )


def test_with_few_records_no_rounds_are_chosen_but_a_collapse_is_seen():
    assert of_halves([(None, 0.5)] * 20 + [(None, 1.0)] * 5 + [(None, 0.5)] * 5, groups=20) == ""
    assert of_halves([(None, 0.9)] * 10 + [(None, 0.1)] * 5, groups=20).endswith(
        "has fallen to 10.0 %; before, it was 90.0 % on average"
    )


def test_rounds_without_an_evaluation_and_infinite_losses_say_nothing():
    assert run([None, float("nan"), float("inf")] * 9, key="test_loss")[0].warning == ""


def test_a_restart_remembers_the_best_round():
    course = Watched(1000)
    for n in range(1, 9):
        course.add(n, {"accuracy_after": 0.9, "is_restored": True})
    assert not any(course.add(n, {"accuracy_after": 0.8}) for n in range(9, 9 + 1))
    assert any(course.add(n, {"accuracy_after": 0.8}) for n in range(10, 14))


@pytest.mark.parametrize("last", [91.55, 90.0, 80.0])
def test_an_accuracy_in_per_cent_is_judged_and_worded_like_a_fraction(last):
    per_cent = [40.0, *[91.6] * 10, *[last] * 10]
    warning = run(per_cent)[0].warning
    assert warning == run([value / 100 for value in per_cent])[0].warning
    assert ("has fallen to 80.0 %" in warning) if last == 80 else not warning
