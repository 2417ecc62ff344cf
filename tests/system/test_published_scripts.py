"""Training scripts as people write them, with `gossipd run` and real daemons."""

import os
import subprocess
import sys
from functools import partial

import gossipd
from tests.system.waiting import wait_until

LIMIT_S = 300.0
START = """
import os, sys, torch, gossipd
torch.set_num_threads(1)
torch.manual_seed(0)
model = torch.nn.Sequential(torch.nn.Linear(8, 16), torch.nn.Tanh(), torch.nn.Linear(16, 1))
def batch():
    x = torch.randn(32, 8)
    return x, x.sum(1, keepdim=True)
def train_a_step():
    x, y = batch()
    loss = (model(x) - y).square().mean()
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    return loss
"""
# The owner with less data ends first. Both save the model after their last epoch.
EPOCHS = """
optimizer = torch.optim.SGD(model.parameters(), lr=0.02)
epochs, batches = 3, int(sys.argv[1])
peer = gossipd.attach(model, optimizer, steps=epochs * batches)
torch.manual_seed(peer.part + batches)
for epoch in range(epochs):
    for _ in range(batches):
        train_a_step()
        if peer.finished:
            break
    if peer.finished:
        break
peer.wait()
torch.save(model.state_dict(), "model.pt")
"""
# Transfer learning: the head first, then the whole model.
UNFREEZE = """
model[0].requires_grad_(False)
optimizer = torch.optim.SGD(model.parameters(), lr=0.02)
peer, steps = gossipd.attach(model, steps=100), 0
torch.manual_seed(int(sys.argv[1]))
while not peer.finished:
    if steps == 20:
        model[0].requires_grad_(True)
    loss = train_a_step()
    steps += 1
    peer.step(loss=loss)
torch.save(model.state_dict(), "model.pt")
"""


def run_two(folder, text, arguments, **variables):
    """Train with two peers, and return what they saved and said."""
    (folder / "script.py").write_text(START + text)
    join, running, logs = [], [], []
    try:
        for name, argument in zip("ab", arguments, strict=True):
            (folder / name).mkdir()
            logs.append(folder / f"{name}.log")
            command = [
                sys.executable, "-P", "-m", "cli.gossipd", "run", "--data-dir", folder / name,
                "--listen", "127.0.0.1:0", *join, folder / "script.py", argument,
            ]  # fmt: skip
            with logs[-1].open("wb") as log:
                running.append(
                    subprocess.Popen(
                        command, cwd=folder / name, stderr=log, env=os.environ | variables
                    )
                )
            if not join:
                wait_until(lambda: (folder / "a" / "control.sock").exists(), LIMIT_S, "it starts")
                call = gossipd.connect(folder / "a").call
                wait_until(partial(has_job, call), LIMIT_S, "it has a job")
                join = ["--join", call("network.invite")["ticket"]]
        assert [process.wait(LIMIT_S) for process in running] == [0, 0]
    finally:
        for process in running:
            process.kill()
            process.wait()
    import torch

    saved = [torch.load(folder / name / "model.pt") for name in "ab"]
    return saved, [log.read_text() for log in logs]


def has_job(call):
    return call("job.show")["job"] is not None


def are_equal(one, other):
    return all((one[name] - other[name]).abs().max() < 1e-6 for name in one)


def test_owners_with_unequal_data_finish_with_the_same_model(tmp_path_factory):
    # With another locale, all programs start as new interpreters.
    (one, two), logs = run_two(tmp_path_factory.mktemp("e"), EPOCHS, ["20", "50"], LC_ALL="C")
    assert "this run has 6 rounds of 10 steps, as the script plans" in logs[0]
    assert "the job ends after" in logs[1]
    assert are_equal(one, two)


def test_layers_that_are_unfrozen_later_are_equal_in_the_end(tmp_path_factory):
    (one, two), logs = run_two(tmp_path_factory.mktemp("u"), UNFREEZE, ["1", "2"])
    assert all("layers were unfrozen" in log for log in logs)
    assert are_equal(one, two)
