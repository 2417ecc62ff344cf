"""Training scripts in the laboratory."""

import json
import os
import subprocess
import sys

import pytest
import torch
from safetensors.torch import load_file
from torch.nn.utils import parameters_to_vector, vector_to_parameters

from gossipd.system import processes
from learner.errors import LearnerError
from learner.lab import Conditions, Liars
from tests.learner.lab_scripts import owner_script


def plain_loop(first_weights, owners, count, steps):
    """Train one model on the joined batches of some owners."""
    x, y = owner_script.records()
    model = owner_script.network()
    vector_to_parameters(first_weights[0].clone(), model.parameters())
    optimizer = torch.optim.Adam(model.parameters(), lr=0.01)
    parts = [owner_script.own_records(y, owner, count) for owner in owners]
    for step in range(steps):
        batch = torch.cat([owner_script.batch_of(part, step) for part in parts])
        owner_script.train_step(model, optimizer, x[batch], y[batch])
    return parameters_to_vector(model.parameters()).detach()


def test_pooled_equals_a_plain_loop_over_the_joined_batches(simulate):
    outcome = simulate(parts=4, kind="centralized")
    expected = plain_loop(outcome.first_weights, range(4), 4, steps=40)
    torch.testing.assert_close(outcome.models, expected.expand(4, -1), atol=1e-5, rtol=1e-4)
    assert outcome.steps == [40] * 4
    assert outcome.bytes_sent == 40 * 4 * len(expected)


def test_alone_each_owner_has_its_plain_loop_from_the_given_weights(simulate):
    first_weights = parameters_to_vector(owner_script.network().parameters()).detach()[None]
    outcome = simulate(kind="local", first_weights=first_weights)
    for owner in range(3):
        expected = plain_loop(first_weights, [owner], 3, steps=40)
        torch.testing.assert_close(outcome.models[owner], expected)
    assert outcome.bytes_sent == 0


def test_a_round_of_fedavg_is_the_mean_by_samples(simulate):
    outcome = simulate({"steps": 10}, kind="federated")
    models = torch.stack([plain_loop(outcome.first_weights, [k], 3, steps=10) for k in range(3)])
    samples = torch.tensor([40.0, 50.0, 60.0])
    torch.testing.assert_close(outcome.models[0], samples @ models / samples.sum())


@pytest.mark.gate
@pytest.mark.alone  # `gossipd local` closes a link after two seconds of silence
@pytest.mark.parametrize("plan", ["", "plan = {bits = 4.0, rounds = 2, overlap = 7}"])
def test_gossip_equals_four_real_daemons(simulate, script_file, tmp_path, plan):
    (tmp_path / "job.toml").write_text(f'model.name = "script"\npartition.parts = 4\n{plan}')
    train = f"{sys.executable} {script_file}"
    command = [sys.executable, "-m", "cli.gossipd", "local", str(tmp_path / "job.toml")]
    command += ["--train", train, "--set", "seed=5", "--export", str(tmp_path), "--json"]
    environment = os.environ | {"GOSSIPD_OVERLAY_MAP_PORT": "false"}
    done = subprocess.run(command, capture_output=True, text=True, env=environment, check=False)
    assert done.returncode == 0, done.stderr
    assert [peer["missing"] for peer in json.loads(done.stdout)["peers"]] == [0] * 4
    model = owner_script.network()
    model.load_state_dict(load_file(tmp_path / "peer0.safetensors"))

    fixed = {"plan": {"bits": 4.0, "rounds": 2, "overlap": 7}} if plan else {}
    outcome = simulate({"seed": 5}, parts=4, job=fixed)
    assert (outcome.job.algorithm.name, outcome.job.algorithm.weighting) == ("scaffold", "samples")
    live = parameters_to_vector(model.parameters()).detach()
    torch.testing.assert_close(outcome.models[0], live, atol=1e-4, rtol=1e-3)
    assert outcome.steps == [40] * 4


def test_a_seed_decides_the_result_and_the_number_of_working_owners_does_not(simulate, tmp_path):
    saved = tmp_path / "model.pt"
    first = simulate(arguments=(str(saved),))
    assert torch.equal(first.models, simulate(at_once=3).models)
    assert not torch.equal(first.first_weights, simulate(job={"seed": 2}).first_weights)
    assert not saved.exists()


def test_owners_that_start_afresh_get_what_forks_get(simulate, monkeypatch):
    forked = simulate({"steps": 10}, parts=1)
    monkeypatch.setattr(processes, "CAN_FORK", False)
    assert torch.equal(simulate({"steps": 10}, parts=1).models, forked.models)


@pytest.mark.parametrize("kind", ["gossip", "federated", "centralized"])
def test_scripts_that_end_early_are_still_scored(simulate, kind):
    outcome = simulate({"fault": "short", "steps": 90}, kind=kind, snapshots=1)
    assert outcome.steps == [15, 25, 35]
    assert outcome.snapshots[-1].round == 4
    assert outcome.metrics.keys() == {"accuracy", "loss"}
    assert "loop until peer.finished" in outcome.warning


def test_pooling_goes_on_with_the_owners_that_are_left(simulate):
    outcome = simulate({"fault": "short", "steps": 90}, kind="centralized")
    x, y = owner_script.records()
    model = owner_script.network()
    vector_to_parameters(outcome.first_weights[0].clone(), model.parameters())
    optimizer = torch.optim.Adam(model.parameters(), lr=0.01)
    for step in range(35):
        owners = [owner for owner in range(3) if step < 15 + 10 * owner]
        parts = [owner_script.own_records(y, owner, 3) for owner in owners]
        batch = torch.cat([owner_script.batch_of(part, step) for part in parts])
        owner_script.train_step(model, optimizer, x[batch], y[batch])
    expected = parameters_to_vector(model.parameters()).detach().expand(3, -1)
    torch.testing.assert_close(outcome.models, expected, atol=1e-5, rtol=1e-4)


def test_owners_split_alike_and_draw_their_own_batches_whenever_they_evaluate(simulate):
    outcome = simulate({"fault": "random"}, kind="local")
    assert len(outcome.notes) == 1  # the split, which all have printed
    assert not torch.equal(outcome.models[0], outcome.models[1])
    rarely = simulate({"fault": "random"}, kind="local", evaluations=1)
    assert torch.equal(rarely.models, outcome.models)


def test_a_mean_that_lacks_owners_says_so(simulate):
    assert "loss is a mean over 1 of 3" in simulate({"fault": "infinite", "steps": 10}).warning


def test_pooled_owners_stay_equal_if_one_has_more_backward_passes(simulate):
    outcome = simulate({"fault": "accumulates"}, kind="centralized", snapshots=1)
    before_mixing = outcome.snapshots[-1].local
    assert outcome.steps == [40] * 3
    assert torch.equal(before_mixing[0], before_mixing[1])


def test_outputs_and_targets_are_scored(simulate):
    outcome = simulate({"fault": "outputs", "steps": 10})
    assert {"accuracy", "loss", "balanced_accuracy"} <= outcome.metrics.keys()


def test_an_attack_harms_a_plain_mean_more_than_a_robust_rule(simulate):
    job = {"algorithm": "dpsgd", "gossip": {"topology": "complete"}}
    options = {"parts": 5, "liars": Liars("SignFlipping:scale=5", peers=(4,))}
    plain = simulate(job=job, **options)
    robust = simulate(job=job | {"robust": {"liars": 1}}, **options)
    assert plain.rounds[-1].peers == [0, 1, 2, 3]
    assert robust.accuracy > plain.accuracy


def test_an_owner_can_join_late(simulate):
    outcome = simulate(conditions=Conditions(absent=(2,), joins=((3, 2),)))
    assert outcome.steps == [40, 40, 20]


def test_divergence_ends_only_the_run(simulate):
    outcome = simulate({"fault": "diverges"}, kind="local")
    assert "diverged" in outcome.error
    assert outcome.metrics == {}


@pytest.mark.parametrize(
    ("config", "options", "reason"),
    [
        ({"fault": "crash"}, {}, "(?s)owner 1 .*RuntimeError: the disk is gone"),
        ({"fault": "crash"}, {"kind": "centralized"}, "(?s)owner 1 .*the disk is gone"),
        ({"fault": "late error"}, {"evaluations": 1}, "the test set is gone"),
        ({"fault": "no attach"}, {}, "must call gossipd.attach"),
        ({"fault": "no evaluate"}, {}, "no `evaluate`"),
        ({"fault": "other model"}, {}, "owner 1: .* must build the same model"),
        ({"rl": 0.1}, {}, "no such key"),
        ({}, {"liars": Liars("LabelFlipping", peers=(0,))}, "cannot reach a script's labels"),
        ({}, {"job": {"training": {"mode": "async"}}}, "training.mode: is not simulated"),
        ({}, {"job": {"optimizer": {"lr": 0.5}}}, "optimizer: would have no effect"),
    ],
)
def test_what_cannot_run_says_why(simulate, config, options, reason):
    with pytest.raises(LearnerError, match=reason):
        simulate(config, **options)
