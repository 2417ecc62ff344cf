"""The attacks compared with ByzFL's own."""

import importlib
import importlib.util
import sys

import pytest
import torch

from benchmarks.aggregators import bare_packages
from learner import seeds
from learner.aggregation.byzfl import robust_aggregator
from learner.attacks.build import CLASSES, build

if importlib.util.find_spec("byzfl") is None:
    pytest.skip("byzfl is not installed: pip install byzfl", allow_module_level=True)
pytest.importorskip("scipy", reason="byzfl needs scipy")


def byzfl_modules():
    """ByzFL's attacks, aggregators and pre-aggregators, without the whole package's
    dependencies."""
    with bare_packages("byzfl", "byzfl.aggregators", "byzfl.attacks"):
        rules = importlib.import_module("byzfl.aggregators.aggregators")
        pre_rules = importlib.import_module("byzfl.aggregators.preaggregators")
        package = sys.modules["byzfl.aggregators"]
        package.Average, package.Clipping = rules.Average, pre_rules.Clipping
        return importlib.import_module("byzfl.attacks.attacks"), rules, pre_rules


ATTACKS, RULES, PRE_RULES = byzfl_modules()
SIZES = [(2, 1), (5, 7), (9, 50), (12, 1000)]
CASES = [
    ("SignFlipping", {}),
    ("InnerProductManipulation", {}),
    ("InnerProductManipulation", {"tau": 0.3}),
    ("ALittleIsEnough", {}),
    ("ALittleIsEnough", {"tau": -2.5}),
    ("Mimic", {}),
    ("Mimic", {"epsilon": 1}),
    ("LabelFlipping", {}),
    ("Inf", {}),
]


def messages(count, size, seed=0):
    return torch.randn(count, size, generator=torch.Generator().manual_seed(seed)) + 2


def assert_equal(ours, theirs):
    assert ours.dtype == torch.float32
    torch.testing.assert_close(ours.double(), theirs.double(), rtol=1e-5, atol=1e-5)


@pytest.mark.parametrize(("count", "size"), SIZES)
@pytest.mark.parametrize(("name", "parameters"), CASES)
def test_an_attack_equals_byzfls(name, parameters, count, size):
    honest = messages(count, size, seed=count)
    theirs = getattr(ATTACKS, name)(**parameters)(honest.clone())
    assert_equal(build(name, parameters)(honest), theirs)


@pytest.mark.parametrize("parameters", [{}, {"mu": 3.0, "sigma": 0.25}])
def test_noise_equals_byzfls_for_the_same_seed(parameters):
    honest = messages(4, 300)
    for round, liar in [(1, 0), (7, 3), (7, -1)]:
        torch.manual_seed(seeds.integer(round, liar, "lies"))
        theirs = ATTACKS.Gaussian(**parameters)(honest)
        assert_equal(build("Gaussian", parameters)(honest, round=round, attacker=liar), theirs)


AGGREGATIONS = [
    ({"name": "TrMean", "parameters": {"f": 2}}, []),
    ({"name": "Krum", "parameters": {"f": 2}}, []),
    ({"name": "TrMean", "parameters": {"f": 2}}, [{"name": "NNM", "parameters": {"f": 2}}]),
]
# Clipping makes all large τ equally harmful, and rounding decides which one is found. So only the
# harm is compared.
PLATEAUS = [
    ({"name": "Average"}, [{"name": "Clipping"}]),
    ({"name": "GeometricMedian"}, [{"name": "Clipping", "parameters": {"c": 4.0}}]),
]
NAMES = ["Optimal_ALittleIsEnough", "Optimal_InnerProductManipulation"]
SEARCHES = [{}, {"evals": 1}, {"evals": 7, "delta": -1.0}, {"start": 0.5, "ratio": 0.6}, {"f": 3}]


def rule(info, module):
    return getattr(module, info["name"])(**info.get("parameters", {}))


def both(name, aggregation, search):
    """Ours and theirs."""
    aggregator, before = aggregation
    ours = build(name, {**search, "aggregator_info": aggregator, "pre_agg_list": before})
    chain = [rule(info, PRE_RULES) for info in before]
    return ours, getattr(ATTACKS, name)(agg=rule(aggregator, RULES), pre_agg_list=chain, **search)


@pytest.mark.parametrize("search", SEARCHES)
@pytest.mark.parametrize("aggregation", AGGREGATIONS)
@pytest.mark.parametrize("name", NAMES)
def test_an_optimal_attack_equals_byzfls(name, aggregation, search):
    ours, theirs = both(name, aggregation, search)
    for seed in range(2):
        honest = messages(9, 40, seed)
        assert_equal(ours(honest), theirs(honest.clone()))


@pytest.mark.parametrize("search", SEARCHES)
@pytest.mark.parametrize("aggregation", PLATEAUS)
@pytest.mark.parametrize("name", NAMES)
def test_an_optimal_attack_is_as_harmful_as_byzfls(name, aggregation, search):
    ours, theirs = both(name, aggregation, search)
    aggregate, f = robust_aggregator(*aggregation), search.get("f", 1)
    for seed in range(2):
        honest = messages(9, 40, seed)
        harms = [
            float((aggregate(torch.cat([honest, lie.expand(f, -1)])) - honest.mean(0)).norm())
            for lie in (ours(honest), theirs(honest.clone()))
        ]
        assert harms[0] == pytest.approx(harms[1], rel=1e-4)


def test_the_default_target_of_an_optimal_attack_equals_byzfls():
    for name in NAMES:
        for parameters in ({"evals": 1}, {"evals": 2}):
            honest = messages(9, 40)
            theirs = getattr(ATTACKS, name)(**parameters)(honest.clone())
            assert_equal(build(name, parameters)(honest), theirs)


@pytest.mark.parametrize("search", SEARCHES)
@pytest.mark.parametrize("peak", [0.0, 3.7, 25.0, 1e9, -40.0])
def test_the_search_equals_byzfls_exactly(peak, search):
    theirs = ATTACKS.Optimal_ALittleIsEnough(**search)
    theirs._evaluate = lambda honest, mean, tau: -abs(tau - peak)
    found = theirs._contraction_phase(None, None, *theirs._expansion_phase(None, None))
    ours = build("Optimal_ALittleIsEnough", search)
    assert ours._search(lambda tau: -abs(tau - peak)) == found


def test_default_parameters_equal_byzfls():
    names = [name for name in CLASSES if hasattr(ATTACKS, name)]
    assert len(names) == 9
    for name in names:
        ours, theirs = build(name, {}), getattr(ATTACKS, name)()
        for key, value in vars(theirs).items():
            if key not in ("agg", "pre_agg_list"):
                assert getattr(ours, key) == value, (name, key)
