"""Jobs without a script, by real daemons whose learners share the device; and `gossipd gpu`."""

import subprocess

import pytest

from gossipd.launch import module_command
from learner.sandbox.confinement import not_prevented
from tests.cuda.test_scripts import LIMIT_S, ONLY_CUDA
from tests.system.swarm import on_disk
from tests.system.waiting import wait_until

JOB = """
partition = {{kind = "iid", parts = 3}}
training = {{rounds = 30, local_steps = 5, min_peers = 3}}
{settings}
"""
# It fails unless it is confined.
OWN_CODE = """
import pathlib
import torch

try:
    pathlib.Path({secret!r}).read_text()
except PermissionError:
    pass
else:
    raise RuntimeError("this code is not confined")


def build(shape, classes):
    layers = torch.nn.Conv2d(1, 8, 3), torch.nn.ReLU(), torch.nn.Flatten()
    return torch.nn.Sequential(*layers, torch.nn.Linear(288, classes))
"""


def assert_all_learn(network, device, settings):
    job = network.folder / "job.toml"
    job.write_text(JOB.format(settings=settings))
    network.start("a", f"--device={device}", "--job", str(job))
    for name in "bc":
        network.start(name, f"--device={device}")
    for peer in network.peers:
        wait_until(lambda at=peer: len(at.call("overlay.members")) == 3, LIMIT_S, "the members")
        peer.approve()
    for peer in network.peers:
        wait_until(
            lambda at=peer: at.call("train.status")["state"] in ("finished", "failed"),
            LIMIT_S,
            "the end",
        )
        status = peer.call("train.status")
        assert status["state"] == "finished", status["reason"]
        assert device in on_disk(peer, "SELECT value FROM meta WHERE key = 'device'")
        assert status["accuracy_after"] > 0.7


@pytest.mark.parametrize(
    "settings",
    [
        pytest.param('model.name = "convnet"', id="convolutions"),
        pytest.param('model.name = "mlp"\nprivacy.secure_aggregation = true', id="masked"),
        pytest.param(
            'model.name = "linear"\nprivacy = {mechanism = "records", epsilon = 50}', id="private"
        ),
    ],
)
def test_a_built_in_model_learns(network, device, settings):
    assert_all_learn(network, device, settings)


@pytest.mark.skipif(bool(not_prevented()), reason="this system cannot confine processes")
def test_confined_code_learns(network, device):
    secret = network.folder / "a" / "identity.pem"
    (network.folder / "net.py").write_text(OWN_CODE.format(secret=str(secret)))
    assert_all_learn(network, device, 'model.name = "net.py:build"')


@ONLY_CUDA
def test_all_trials_of_gossipd_gpu_pass(device):
    """They include `gossipd local --compare`."""
    command = [*module_command("cli.gossipd"), "gpu", f"--device={device}"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_S)
    assert done.returncode == 0, done.stdout + done.stderr
