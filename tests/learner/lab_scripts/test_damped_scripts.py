"""Scripts whose turns `scaffold` shortens: what they hold still, and what they learn."""

from pathlib import Path
from statistics import fmean

import pytest
import torch
from torch.nn.utils import vector_to_parameters

from learner.algorithms import scaffold_rule
from learner.job.reading import job_from_table
from learner.lab import Script, run_script
from tests.learner.lab_scripts import damped_script

SCRIPT = str(Path(__file__).with_name("damped_script.py"))


def simulate(config, *, owners, kind="gossip", **sections):
    table = {"model": {"name": "script"}, "partition": {"parts": owners}, **sections}
    job = job_from_table(table, source="test")
    return run_script(Script(SCRIPT, (), config), job, kind=kind, evaluations=1)


def final_model(steps, plan):
    config = {"holds": True, "optimizer": "AdamW", "lr": 0.02, "steps": steps}
    model = damped_script.network(2)
    vector_to_parameters(simulate(config, owners=2, **plan).models[0], model.parameters())
    return model


@pytest.fixture
def damped(monkeypatch):
    def always_damped(damping, *_, **__):
        return torch.full_like(damping, 0.3), torch.full_like(damping, 0.8)

    monkeypatch.setattr(scaffold_rule, "next_damping_and_beta", always_damped)


@pytest.mark.usefixtures("damped")
def test_weights_that_scripts_load_at_their_end_arrive_whole():
    outcome = simulate({"lr": 0.01, "steps": 50, "ends": 35}, owners=2)
    assert (outcome.models == damped_script.BEST).all()


@pytest.mark.gate
@pytest.mark.usefixtures("damped")
@pytest.mark.parametrize("plan", [{}, {"plan": {"overlap": 4}}], ids=["whole", "overlap"])
def test_the_joint_model_has_the_zeros_bounds_and_frozen_layers_of_the_scripts(plan):
    earlier, later = (final_model(steps, plan) for steps in (120, 160))
    for model in earlier, later:
        assert not model[0].weight.flatten()[: damped_script.PRUNED].any()
        assert model[2].weight[0].abs().max() <= torch.tensor(damped_script.BOUND)
    assert torch.equal(earlier[4].weight, later[4].weight)
    assert not torch.equal(earlier[6].weight, later[6].weight)


def test_one_class_each_at_a_high_rate_does_not_collapse():
    plain, corrected = (
        fmean(simulate({"draw": draw}, owners=7, kind=kind).accuracy for draw in range(1, 7))
        for kind in ("federated", "gossip")
    )
    assert corrected > 0.9 * plain > 3 / 7
