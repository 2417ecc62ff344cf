import pytest
import torch

from learner.aggregation.byzfl import robust_aggregator
from learner.aggregation.coordinatewise import Average, TrMean
from learner.aggregation.iterating import CenteredClipping
from learner.aggregation.preaggregators import NNM, Bucketing, Clipping
from learner.errors import LearnerError


def vectors(n=9, d=6):
    return torch.randn(n, d, generator=torch.Generator().manual_seed(8))


def test_pre_aggregators_and_aggregator_are_applied_in_order():
    chain = robust_aggregator(
        {"name": "TrMean", "parameters": {"f": 1}},
        [{"name": "Clipping", "parameters": {"c": 2.0}}, {"name": "NNM", "parameters": {"f": 2}}],
    )
    assert chain.aggregator == TrMean(1)
    assert chain.pre_aggregators == (Clipping(2.0), NNM(2))
    x = vectors()
    before = x.clone()
    assert torch.equal(chain(x), TrMean(1)(NNM(2)(Clipping(2.0)(x))))
    assert torch.equal(x, before)


def test_f_is_the_default_for_rules_without_their_own_f():
    chain = robust_aggregator(
        {"name": "TrMean"}, [{"name": "NNM", "parameters": {"f": 1}}, {"name": "Bucketing"}], f=3
    )
    assert (chain.aggregator, chain.pre_aggregators) == (TrMean(3), (NNM(1), Bucketing(1)))
    assert robust_aggregator({"name": "Average"}, f=3).aggregator == Average()


def test_a_list_of_numbers_becomes_a_tensor():
    chain = robust_aggregator({"name": "CenteredClipping", "parameters": {"m": [1, 2]}})
    assert isinstance(chain.aggregator, CenteredClipping)
    assert chain.aggregator.m is not None
    assert chain.aggregator.m.tolist() == [1, 2]


def test_bucketing_depends_on_the_round():
    chain = robust_aggregator({"name": "Krum"}, [{"name": "Bucketing", "parameters": {"s": 2}}])
    x = vectors()
    answers = {tuple(chain(x, round=number).tolist()) for number in range(8)}
    assert len(answers) > 1


def test_all_mistakes_are_reported_at_once():
    with pytest.raises(LearnerError) as caught:
        robust_aggregator({"name": "Krumm"}, [{"name": "NNM", "parameters": {"g": 1}}, {}])
    assert caught.value.kind == "job"
    lines = str(caught.value).splitlines()
    assert len(lines) == 3
    assert "the aggregator" in lines[0]
    assert "pre-aggregator 1" in lines[1]
    assert "pre-aggregator 2" in lines[2]


@pytest.mark.parametrize("wrong", ["NNM", {"name": "NNM"}, None])
def test_pre_aggregators_must_be_a_list(wrong):
    with pytest.raises(LearnerError, match="must be a list"):
        robust_aggregator({"name": "Krum"}, wrong)


def test_a_negative_f_is_refused():
    with pytest.raises(LearnerError, match="f must be a whole number"):
        robust_aggregator({"name": "Krum"}, f=-1)
