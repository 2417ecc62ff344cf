"""Owners standardize their inputs by the statistics of all their records."""

import inspect
import json
import subprocess
import sys

import pytest
import torch

import gossipd
from gossipd.client import LABORATORY
from gossipd.launch import module_command
from gossipd.system import shell
from learner.job.reading import job_from_table
from learner.lab import Script, run_script
from tests.system import scaled_script
from tests.system.documents import PAGES
from tests.system.waiting import wait_until

pytestmark = pytest.mark.posix
LIMIT_S = 120.0
AVERAGING_SCRIPT = """
import numpy as np, gossipd
mean = gossipd.connect().average(np.ones(1), key="scale", timeout=60).value
config = gossipd.config(lr=0.01)
model = {"w": mean.astype(np.float32)}
peer = gossipd.attach(model, steps=20)
while not peer.finished:
    model["w"] += config["lr"]
    peer.step()
"""


def pooled():
    x = torch.cat([scaled_script.inputs_of(owner) for owner in (0, 1)])[:, 0]
    return pytest.approx({"mean": x.mean().item(), "square": x.square().mean().item()}, rel=1e-5)


def lead(folder, lr, *script):
    command = [*module_command("cli.gossipd"), "run", "--data-dir=alice", f"--set=lr={lr}", *script]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=LIMIT_S)
    assert done.returncode == 0, done.stderr
    return done.stderr


def test_the_recipe_survives_a_killed_script_and_a_second_experiment(network, monkeypatch):
    folder = network.folder
    monkeypatch.chdir(folder)
    network.start("alice")
    network.start("bob", "--train", shell.join([sys.executable, scaled_script.__file__, "1"]))
    (folder / "kill-1").touch()
    for lr in (0.01, 0.02):
        said = lead(folder, lr, scaled_script.__file__, "0")
        assert "order differs between this script and bob at the start, and will stay" in said
        for owner in (0, 1):
            file = folder / f"{owner}-{lr}.json"
            wait_until(lambda file=file: file.exists() and file.read_text(), LIMIT_S, file.name)
            assert json.loads(file.read_text()) == pooled()
    assert not (folder / "kill-1").exists()
    assert "order differs between this script and alice" in (folder / "bob/script.log").read_text()


def test_the_recipe_scales_small_features_and_leaves_constant_ones():
    layer = scaled_script.Standardize(3)
    assert inspect.getsource(type(layer).forward) in PAGES["guide/one-machine.md"].read_text(
        "utf-8"
    )
    x = torch.tensor([[0, 7.3, -1e-5], [0, 7.3, 1e-5]])
    layer.mean.copy_(x.mean(0))
    layer.square.copy_(x.square().mean(0))
    assert layer(torch.tensor([1, 8.3, 1e-5])).tolist() == pytest.approx([1, 1, 1])


def test_the_recipe_works_in_a_simulation():
    job = job_from_table({"model": {"name": "script"}, "partition": {"parts": 2}}, source="test")
    assert run_script(Script(scaled_script.__file__), job).metrics == pooled()


def test_a_partners_daemon_starts_its_script_for_an_average_before_the_run(network):
    script = network.folder / "train.py"
    script.write_text(AVERAGING_SCRIPT)
    network.start("alice")
    bob = network.start("bob", "--train", shell.join([sys.executable, str(script)]))
    for lr in (0.01, 0.02):
        lead(network.folder, lr, "train.py")
    assert len(bob.events("script.started")) == 2


def test_a_simulated_owner_is_told_what_replaces_average(monkeypatch, tmp_path):
    monkeypatch.setenv(LABORATORY, str(tmp_path))
    with pytest.raises(gossipd.ControlError, match="keep these in the model"):
        gossipd.connect()
