"""The aggregators compared with ByzFL's own, where ByzFL's result is well defined."""

import dataclasses
import importlib.util

import pytest
import torch

from benchmarks.aggregators import byzfl_rules
from learner.aggregation.byzfl import RULES, robust_aggregator

if importlib.util.find_spec("byzfl") is None:
    pytest.skip("byzfl is not installed: pip install byzfl", allow_module_level=True)
pytest.importorskip("scipy", reason="byzfl's rules need scipy")

THEIRS = byzfl_rules()
SIZES = [(5, 1, 7), (9, 2, 50), (10, 3, 1000), (11, 5, 33), (7, 2, 70_000)]
PARAMETERS = {
    "GeometricMedian": [{}, {"nu": 0.5, "T": 6}, {"T": 0}],
    "CenteredClipping": [{}, {"L": 3, "tau": 5.0}, {"L": 0}],
    "MoNNA": [{}, {"idx": 2}],
    "Bucketing": [{}, {"s": 2}, {"s": 3}],
    "Clipping": [{}, {"c": 0.5}, {"c": 1e9}],
}


def vectors(n: int, f: int, d: int, seed: int = 0) -> torch.Tensor:
    """Gaussian around 3, the last f of them eight times as long."""
    rows = torch.randn(n, d, generator=torch.Generator().manual_seed(seed)) + 3
    rows[n - f :] *= 8
    return rows


def assert_equal(ours: torch.Tensor, theirs: torch.Tensor) -> None:
    assert ours.shape == theirs.shape
    assert ours.dtype == torch.float32
    scale = max(float(theirs.abs().max()), 1e-30)
    assert float((ours - theirs).abs().max()) <= 1e-5 * scale


@pytest.mark.parametrize(("n", "f", "d"), SIZES)
@pytest.mark.parametrize("name", RULES)
def test_an_aggregator_equals_byzfls(name, n, f, d):
    rows = vectors(n, f, d)
    if name == "SMEA":  # byzfl's choice is by chance unless the faulty stand far out
        rows[n - f :] *= 1000 * torch.arange(1, f + 1)[:, None]
    has_f = "f" in RULES[name].__dataclass_fields__
    for parameters in PARAMETERS.get(name, [{}]):
        given = {**parameters, "f": f} if has_f else parameters
        torch.manual_seed(0)
        # A copy, for Clipping and ARC overwrite it; the new object starts at m = 0.
        assert_equal(RULES[name](**given)(rows), THEIRS[name](**given)(rows.clone()))


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_caf_and_bucketing_draw_what_byzfl_draws_after_manual_seed(seed):
    rows = vectors(9, 3, 200, seed)
    for name, given in (("CAF", {"f": 3}), ("Bucketing", {"s": 2})):
        torch.manual_seed(seed)
        assert_equal(RULES[name](**given, seed=seed)(rows), THEIRS[name](**given)(rows.clone()))


@pytest.mark.parametrize("f", range(5))
def test_arc_clips_as_many_vectors_as_byzfl(f):
    for n in range(max(1, f), 13):
        rows = torch.randn(n, 6, generator=torch.Generator().manual_seed(n))
        assert_equal(RULES["ARC"](f)(rows), THEIRS["ARC"](f)(rows.clone()))


@pytest.mark.parametrize("aggregator", ["TrMean", "Krum", "GeometricMedian", "CAF"])
def test_pre_aggregation_and_aggregation_equal_byzfls(aggregator):
    rows = vectors(11, 2, 300)
    info = {"name": aggregator, "parameters": {}}
    if aggregator != "GeometricMedian":
        info["parameters"]["f"] = 2
    before = [
        {"name": "Clipping", "parameters": {"c": 20.0}},
        {"name": "ARC", "parameters": {"f": 2}},
        {"name": "NNM", "parameters": {"f": 2}},
    ]
    torch.manual_seed(0)
    expected = THEIRS["RobustAggregator"](info, before).aggregate_vectors(rows.clone())
    assert_equal(robust_aggregator(info, before)(rows), expected)


def test_default_parameters_equal_byzfls():
    for name, rule in RULES.items():
        ours, theirs = rule(), THEIRS[name]()
        for parameter in (field.name for field in dataclasses.fields(rule)):
            if parameter != "seed":
                assert getattr(ours, parameter) == getattr(theirs, parameter), (name, parameter)


def test_the_full_package_can_still_be_imported_afterwards():
    import sys

    assert "byzfl" not in sys.modules
