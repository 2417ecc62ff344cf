"""When repeated gains are more than chance."""

import math

import pytest
import torch
from scipy import stats

from benchmarks.harmful_neighbours import trial
from gossipd.tasks.classification import Classification
from learner.exchange.evidence import ERROR_RATE, Mean, student, tail_of_test
from learner.exchange.influence import Losses, Verdicts
from learner.protocol.messages import HARMS, UNSURE


@pytest.mark.parametrize("freedom", [1, 2, 3, 4, 19, 511])
def test_students_t_is_that_of_scipy(freedom):
    for tail in (0.025, 1e-4, 1e-8):
        assert student(tail, freedom) == pytest.approx(stats.t.isf(tail, freedom), rel=1e-4)


def test_all_tests_of_a_run_together_have_the_error_rate():
    assert 0.99 * ERROR_RATE < sum(map(tail_of_test, range(1, 20_000))) < ERROR_RATE


def test_few_numbers_have_students_interval():
    values = [0.1, 0.4, 0.2]
    high = stats.ttest_1samp(values, 0).confidence_interval().high
    mean = Mean.of(torch.tensor(values).double()[:, None], None)
    assert mean.value + mean.bound(0.025) == pytest.approx(high)


def test_more_rows_of_the_same_patients_and_more_looks_at_them_are_no_more_evidence():
    gains = torch.randn(1, 10, generator=torch.Generator().manual_seed(0)).double()
    once = Mean.of(gains.repeat(3, 1), torch.arange(10))
    often = Mean.of(gains.repeat(20, 7), torch.arange(10).repeat(7))
    assert often.bound(0.025) == pytest.approx(once.bound(0.025))
    assert Mean.of(gains.repeat(3, 1), torch.zeros(10).long()).bound(0.025) == math.inf


def verdict_after(without, with_it):
    verdicts = Verdicts()
    return [verdicts.add("bob", without, with_it) for _ in range(20)][-1].verdict


def test_a_small_lasting_difference_of_a_mean_loss_may_be_the_records_chance():
    one = Losses(torch.ones(1).double())
    assert verdict_after(one, Losses(1.02 * one.values)) == UNSURE
    assert verdict_after(one, Losses(1.2 * one.values)) == HARMS


def test_a_neighbour_that_makes_an_overconfident_model_careful_does_no_harm():
    def losses(sure):
        right = torch.tensor([sure] * 320 + [1 - sure] * 80).double()
        return Losses(-right.log(), Classification(), torch.arange(400) % 2, torch.arange(400))

    assert verdict_after(losses(0.999), losses(0.8)) == UNSURE
    assert verdict_after(losses(0.8), losses(0.6)) == HARMS


def test_records_in_another_order_are_not_paired():
    y, groups = torch.arange(40) % 2, torch.arange(40)
    values = torch.linspace(0.1, 1, 40).double()
    shuffled = Losses(1.02 * values.flip(0), Classification(), y.flip(0), groups)
    verdicts = Verdicts()
    for _ in range(5):
        found = verdicts.add("bob", Losses(values, Classification(), y, groups), shuffled)
    assert found.gain == pytest.approx(1 / 1.02 - 1)


@pytest.mark.parametrize("is_mean", [False, True])
def test_flipped_labels_are_named_and_noise_is_not(is_mean):
    assert not any(trial(seed, "noise", is_mean=is_mean).named for seed in range(8))
    found = sum(trial(seed, "flipped", is_mean=is_mean).found for seed in range(4))
    assert found >= (2 if is_mean else 4)
