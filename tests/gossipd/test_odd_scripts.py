"""The guard costs healthy scripts nothing, and one accident costs the joint model nothing."""

import pytest
import torch

from tests.gossipd import odd_scripts as odd

pytestmark = pytest.mark.usefixtures("training")

# A share of the variance. With Adam, runs that differ in a few steps end up to half as far apart.
NOISE = 0.003
ROUNDS = 8


def pair(kind, optimizer, accidents=()):
    return [kind(optimizer, 0), kind(optimizer, 1, dict(accidents))]


@pytest.mark.parametrize(
    ("optimizer", "algorithm"), [("sgd", "dpsgd"), ("adam", "dpsgd"), ("adam", "scaffold")]
)
@pytest.mark.parametrize(
    "kind",
    [
        odd.SparseRewards,
        odd.LargeRewards,
        odd.PositiveRewards,
        odd.HeavyBatches,
        odd.WarmUp,
        odd.RateRestarts,
        odd.ScriptRestart,
        odd.NewData,
    ],
)
def test_a_healthy_script_ends_as_well_as_without_the_guard(tmp_path, kind, optimizer, algorithm):
    job = {"rounds": 16, "algorithm": algorithm}
    guarded = odd.train_together(tmp_path, pair(kind, optimizer), **job)
    unguarded = odd.train_together(tmp_path, pair(kind, optimizer), guard=False, **job)
    assert guarded.error < unguarded.error + NOISE < 0.02
    assert not any("last good model" in warning for warning in guarded.warnings)
    assert list(map(sum, guarded.steps)) == list(map(sum, unguarded.steps))


@pytest.mark.parametrize("optimizer", ["momentum", "adam"])
def test_a_run_without_a_suspicion_keeps_its_bits(tmp_path, optimizer):
    guarded = pair(odd.Normalized, optimizer)
    unguarded = pair(odd.Normalized, optimizer)
    odd.train_together(tmp_path, guarded, algorithm="scaffold")
    odd.train_together(tmp_path, unguarded, algorithm="scaffold", guard=False)
    states = guarded[0].model.state_dict(), unguarded[0].model.state_dict()
    assert all(torch.equal(states[0][name], states[1][name]) for name in states[0])


@pytest.mark.parametrize(
    ("kind", "optimizer", "accident", "algorithm"),
    [
        (odd.Regression, "sgd", ("target", 999), "scaffold"),
        (odd.Regression, "adam", ("target", 999999), "dpsgd"),
        (odd.Regression, "adam", ("target", 999), "scaffold"),
        (odd.UnnamedOptimizer, "momentum", ("target", 999), "dpsgd"),
        (odd.Normalized, "sgd", (1, 999), "dpsgd"),
    ],
)
def test_an_accident_in_any_round_costs_nothing(tmp_path, kind, optimizer, accident, algorithm):
    job = {"rounds": ROUNDS, "algorithm": algorithm}
    healthy = odd.train_together(tmp_path, pair(kind, optimizer), **job)
    for step in (0, 19, 21, 38, 42, 57, 63, 70, 77, 79):
        outcome = odd.train_together(tmp_path, pair(kind, optimizer, {step: accident}), **job)
        assert outcome.error < healthy.error + NOISE, step
        assert len(outcome.warnings) == 1, step
