"""Intervals are checked against formulas from outside, and by how often they cover the truth."""

import math

import pytest
import torch
from scipy import stats

from gossipd.tasks import TASKS
from gossipd.tasks.intervals import ANY, POSITIVE, SHARE, Blocks, difference, estimate, student
from gossipd.tasks.scoring import Predictions, Scoring

CLASSES = Scoring(TASKS["class"])


def means(values, groups=None):
    """The spread of the mean of some numbers."""
    values = torch.as_tensor(values).double()
    blocks = Blocks(values, groups, torch.zeros(len(values), dtype=torch.long))
    return blocks.spreads(lambda outputs, _: {"mean": float(outputs.mean())}, values[:, None])[
        "mean"
    ]


def spread(name, scores, y, groups=None):
    def measure(outputs, y):
        found = {one: CLASSES.figure(one, Predictions(outputs, y)) for one in ("accuracy", name)}
        return {one: value for one, value in found.items() if math.isfinite(value)}

    outputs = torch.stack([0 * scores, scores], 1)
    return Blocks(y, groups, y).spreads(measure, outputs)[name]


def normal(count, seed=0):
    return torch.randn(count, generator=torch.Generator().manual_seed(seed))


@pytest.mark.parametrize("freedom", [1, 2, 3, 5.5, 9, 99])
def test_students_quantile(freedom):
    assert student(freedom) == pytest.approx(stats.t.ppf(0.975, freedom), rel=0.01)


def test_a_mean_has_its_usual_standard_error():
    values = normal(50)
    assert estimate(means(values), ANY).standard_error == pytest.approx(stats.sem(values))


def test_an_auroc_has_the_standard_error_of_delong():
    y = torch.arange(48) % 3 // 2
    scores = normal(48) + y
    above = (scores[y == 1, None] > scores[y == 0]).double()
    delong = math.sqrt(above.mean(1).var() / 16 + above.mean(0).var() / 32)
    found = estimate(spread("auroc", scores, y), SHARE)
    assert found.standard_error == pytest.approx(delong, rel=0.03)


def test_copies_of_a_record_in_one_group_make_nothing_more_certain():
    values = normal(30)
    copies = means(values.repeat_interleave(5), torch.arange(30).repeat_interleave(5) * 1001)
    once, often = estimate(means(values), ANY), estimate(copies, ANY)
    assert (often.low, often.high) == pytest.approx((once.low, once.high))


def test_a_perfect_score_is_as_certain_as_the_records_that_it_rests_on():
    y = (torch.arange(200) < 8).long()
    lows = {
        name: estimate(spread(name, y - 0.5, y), SHARE).low
        for name in ("sensitivity", "auroc", "specificity")
    }
    exact = {"sensitivity": 0.025 ** (1 / 8), "auroc": 0.025 ** (1 / 8)}  # Clopper & Pearson
    assert lows == pytest.approx(exact | {"specificity": 0.025 ** (1 / 192)}, abs=0.01)
    assert not estimate(spread("log_loss", y - 0.5, y), POSITIVE).holds


def test_models_that_agree_on_all_records_may_still_differ():
    y = torch.arange(50) % 2
    one = spread("accuracy", normal(50), y)
    found = difference(one, one, SHARE)
    assert (found.low, found.value, found.high) == (-0.06, 0, 0.06)


@pytest.mark.parametrize(("records", "events"), [(1, 1), (6, 3), (200, 4), (200, 0)])
def test_too_few_records_or_events_give_no_interval(records, events):
    y = (torch.arange(records) < events).long()
    found = estimate(spread("log_loss", normal(records), y), POSITIVE)
    assert found.to_json() == {
        "value": found.value,
        "low": None,
        "high": None,
        "standard_error": None,
    }


def test_a_small_loss_that_is_a_quarter_of_another_is_clearly_lower():
    alone, joint = means((0.12 * normal(100, 1)) ** 2), means((0.06 * normal(100, 2)) ** 2)
    assert difference(joint, alone, POSITIVE).high < 0


def test_many_records_are_measured_twice_only():
    values, seen = normal(200_000).double(), []

    def measure(outputs, _):
        seen.append(len(outputs))
        return {"mean": float(outputs.mean())}

    blocks = Blocks(values, None, torch.zeros(len(values), dtype=torch.long))
    found = estimate(blocks.spreads(measure, values[:, None])["mean"], ANY)
    assert sum(seen) == 2 * len(values)
    assert found.standard_error == pytest.approx(stats.sem(values), rel=0.3)


def test_intervals_of_few_skewed_losses_cover_their_mean():
    found = [estimate(means(normal(25, seed) ** 2), POSITIVE) for seed in range(400)]
    assert 0.93 <= sum(one.low <= 1 <= one.high for one in found) / len(found) <= 0.99
