"""The three examples after NVFlare's: their files are jobs, and what they claim is so."""

import sys
from pathlib import Path

import pytest
import torch

from learner.lab import load, run, specs

EXAMPLES = Path(__file__).parents[2] / "examples"


@pytest.mark.parametrize(
    ("file", "runs"),
    [
        ("consensus/experiment.toml", 2),
        ("two_moons/experiment.toml", 18),
        ("two_moons/all.toml", 30),
        ("mnist/experiment.toml", 3),
        ("mnist/tuned.toml", 2),
    ],
)
def test_an_experiment_makes_its_runs(file, runs):
    assert len(specs(load(EXAMPLES / file))) == runs


def test_six_numbers_become_their_average():
    for spec in specs(load(EXAMPLES / "consensus" / "experiment.toml")):
        models = run(spec.job).models
        assert torch.allclose(models, torch.full((6, 1), 26 / 6))


def test_the_averaged_start_is_the_mean_of_models_drawn_one_by_one(monkeypatch):
    monkeypatch.setattr(sys, "path", [*sys.path, str(EXAMPLES / "two_moons")])
    import averaged_start

    torch.manual_seed(1)
    mean = averaged_start.build((2,), 2, hidden=[4], peers=3)
    torch.manual_seed(1)
    drawn = [averaged_start.models.mlp((2,), 2, hidden=[4]) for _ in range(3)]
    for parts in zip(mean.parameters(), *(d.parameters() for d in drawn), strict=True):
        assert torch.allclose(parts[0], sum(parts[1:]) / 3)
