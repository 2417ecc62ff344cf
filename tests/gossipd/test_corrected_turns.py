"""What `scaffold` and a script give each other, with and without a delay."""

import contextlib

import pytest
import torch

import gossipd
from learner.job.reading import job_from_table
from learner.script.trainer import ScriptTrainer


def train():
    """Step n has the gradient n. Returns how much further than that each step has gone down."""
    weight = torch.full((1,), 1000.0, requires_grad=True)
    optimizer = torch.optim.SGD([weight], lr=1)
    peer = gossipd.attach({"w": weight}, optimizer)
    extras = []
    for step in range(1, 10):
        expected = weight.item() - step
        weight.grad = torch.tensor([float(step)])
        optimizer.step()
        extras.append(expected - weight.item())
    peer.wait()
    return extras


@pytest.mark.parametrize(
    ("delay", "extras"), [(0, [11, 1, 1, 22, 2, 2, 33, 3, 3]), (2, [11, 1, 1, 1, 1, 22, 2, 2, 33])]
)
def test_each_step_has_one_correction_and_is_in_one_mean(training, folder, delay, extras):
    settings = {"local_steps": 3, "rounds": 3, "delay": delay, "guard": False}
    table = {"model": {"name": "script"}, "algorithm": "scaffold", "training": settings}
    job = job_from_table(table, source="test")
    script = training(train)
    path = folder / "control.script"
    trainer = ScriptTrainer(job, part=0, path=path, run=folder, known=None, wait=lambda *_: None)
    means = []
    with contextlib.closing(trainer):
        buffers = trainer.correction_buffers()
        for round in (1, 2, 3):
            buffers.gradient.add_(1)
            buffers.lookahead.sub_(10)
            trainer.begin(round)
            trainer.correct_by(buffers)
            trainer.run(3)
            if (mean := trainer.take_mean_gradient()) is not None:
                means.append(mean.item())
            trainer.put(trainer.x)
        trainer.tell("finish", "enough")
        assert script.ended() == extras
    assert means == [2, 5, 8]
