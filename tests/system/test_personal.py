"""A script's personal tensors stay with its run, through restarts and in exports."""

import subprocess

import pytest
from safetensors.torch import load_file

from gossipd.launch import module_command

pytestmark = pytest.mark.posix
JOB = """
algorithm = "dpsgd"
model.name = "script"
training = {{rounds = {}, local_steps = {}, evaluate_every = 1, guard = false, min_peers = 1{}}}
"""
# Each step adds 1 to the shared bias, and 10 to the personal one. Round 2 is the best.
SCRIPT = """
import os, torch, gossipd
model = torch.nn.Sequential(torch.nn.Linear(1, 1), torch.nn.Linear(1, int(os.environ["WIDTH"])))
shared, own = model[0].bias.data.zero_(), model[1].bias.data.zero_()
evaluate = lambda: {"loss": abs(shared.item() - 2), "records": 20}
peer = gossipd.attach(model, evaluate=evaluate, best="loss", personal=[model[1]])
while not peer.finished:
    if peer.round == int(os.environ["STOP"]):
        peer.close()
        raise SystemExit(3)
    shared += 1
    own += 10
    peer.step()
print(shared.item(), own[0].item())
peer.load_best()
print(shared.item(), own[0].item())
"""


@pytest.fixture
def run(tmp_path_factory, monkeypatch):
    folder = tmp_path_factory.mktemp("p")
    monkeypatch.chdir(folder)
    (folder / "train.py").write_text(SCRIPT)

    def start(*, stop=0, width=1, rounds=6, steps=1, more=""):
        (folder / "job.toml").write_text(JOB.format(rounds, steps, more))
        monkeypatch.setenv("STOP", str(stop))
        monkeypatch.setenv("WIDTH", str(width))
        command = [*module_command("cli.gossipd"), "run", "--data-dir=ann", "--job=job.toml"]
        return subprocess.run([*command, "train.py"], capture_output=True, text=True)

    return start


def gossipctl(*words):
    command = [*module_command("cli.gossipctl"), "--data-dir=ann", *words]
    return subprocess.run(command, capture_output=True, text=True)


def exported(*flags):
    done = gossipctl("model", "export", *flags, "model.safetensors")
    assert done.returncode == 0, done.stderr
    return {name: tensor.item() for name, tensor in load_file("model.safetensors").items()}


def test_they_return_after_a_restart_a_changed_job_and_the_end_and_are_exported_on_request(run):
    assert run(stop=5).returncode == 3
    for _ in range(2):  # the second start finds the run ended
        done = run(more=", patience = 50")
        assert done.stdout.split() == ["6.0", "60.0", "2.0", "20.0"], done.stderr

    assert exported().keys() == exported("--best").keys() == {"0.weight", "0.bias"}
    best = exported("--personal", "--best")
    assert (best["0.bias"], best["1.bias"]) == (2, 20)
    last = exported("--personal")
    assert (last["0.bias"], last["1.bias"], len(last)) == (6, 60, 4)
    assert gossipctl("verify", "model.safetensors").returncode == 0
    refused = gossipctl("model", "export", "--personal", "--last-complete", "other.safetensors")
    assert "has stored no personal tensors of that model" in refused.stderr

    changed = run(width=3, more=", patience = 50")
    assert changed.returncode != 0
    assert "1.weight has the shape [1, 1] there, and [3, 1] here" in changed.stderr


def test_the_best_model_of_an_ended_run_stays_in_new_versions_with_and_without_rounds(run):
    assert run().returncode == 0
    unextended = run(more=", patience = 50")
    assert unextended.stdout.split() == ["6.0", "60.0", "2.0", "20.0"], unextended.stderr
    longer = run(rounds=8)
    assert longer.stdout.split() == ["8.0", "80.0", "2.0", "20.0"], longer.stderr
    best = exported("--personal", "--best")
    assert (best["0.bias"], best["1.bias"]) == (2, 20)


def test_a_new_training_may_have_another_head(run):
    assert run(rounds=2).returncode == 0
    done = run(rounds=2, steps=2, width=3)
    assert done.stdout.split()[:2] == ["6.0", "40.0"], done.stderr

    deleted = gossipctl("model", "delete", "--old")
    assert "their personal tensors are deleted too" in deleted.stdout, deleted.stderr
    assert "these runs still have personal tensors: " in deleted.stdout
