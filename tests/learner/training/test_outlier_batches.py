"""The guard against outliers in the built-in trainer."""

import math
from dataclasses import replace

import pytest
import torch
from torch import nn

from learner.errors import LearnerError
from learner.job.settings import Algorithm, Optimizer
from learner.protocol import messages
from learner.training.gradients import OneModule
from learner.training.outliers import BatchGuard

UNCLIPPED = Optimizer(lr=0.05, clip_norm=0)


def guarded(trainer):
    trainer.guard = BatchGuard(trainer)
    return trainer


def linear():
    layer = nn.Linear(6, 3)
    for weight in layer.parameters():
        nn.init.zeros_(weight)
    return layer


@pytest.mark.parametrize("value", [999999.0, math.nan])
@pytest.mark.parametrize("row", [0, 40], ids=["first batch", "later"])
@pytest.mark.parametrize("has_norm", [False, True])
def test_a_bad_record_is_caught_in_each_epoch(make_trainer, value, row, has_norm):
    model = None if has_norm else linear()
    adam = Optimizer("adam", lr=0.01, clip_norm=0)
    trainer = guarded(make_trainer(adam, samples=64, model=model, shuffle=False))
    trainer.compute._inputs[row : row + 8, 0] = value
    trainer.run(12)
    finding = "4 batches were held back" if math.isnan(value) else "3 batches were used, but"
    assert finding in str(trainer.guard.take_warning(1))
    assert not trainer.guard.take_warning(2)
    assert trainer.drawn == 12 * 16
    floats = [tensor for tensor in trainer.state().values() if tensor.is_floating_point()]
    assert all(tensor.abs().max() < 20 for tensor in floats)


@pytest.mark.parametrize("scale", [1, 1000])
def test_without_an_outlier_the_bits_are_the_same(make_trainer, scale):
    trainers = [make_trainer(UNCLIPPED), guarded(make_trainer(UNCLIPPED))]
    for trainer in trainers:
        trainer.compute._inputs *= scale
        trainer.run(12)
    states = [trainer.state() for trainer in trainers]
    assert all(torch.equal(states[0][name], states[1][name]) for name in states[0])


def test_a_lasting_scale_is_accepted_and_divergence_still_fails(make_trainer):
    trainer = guarded(make_trainer(UNCLIPPED, model=linear()))
    trainer.run(2)
    trainer.compute._inputs *= 1000
    trainer.run(5)
    assert trainer.x.norm() > 10
    trainer.compute._inputs *= math.nan
    with pytest.raises(LearnerError, match="diverged"):
        trainer.run(1)


@pytest.mark.parametrize("guard", [True, False])
@pytest.mark.parametrize("algorithm", ["dpsgd", "qg-dsgdm", "gt", "gradient-gossip"])
def test_a_learner_keeps_its_model_and_tells_the_daemon(
    ready, small_job, monkeypatch, algorithm, guard
):
    loss = OneModule._loss
    factors = iter([1, 1, 1, 1e6])
    monkeypatch.setattr(OneModule, "_loss", lambda *given: next(factors, 1) * loss(*given))
    training = replace(small_job.training, guard=guard)
    learner = ready(
        replace(small_job, algorithm=Algorithm(algorithm), training=training, optimizer=UNCLIPPED)
    )
    warnings = 0
    for round in (1, 2, 3):
        warnings += bool(learner.answer(messages.RunLocal(round), b"")[0].outlier)
        learner.answer(messages.Mix.of_whole(round, 1.0, ()), bytearray())
    model = bytearray(learner.answer(messages.Snapshot(), b"")[1])
    assert warnings == guard
    assert (torch.frombuffer(model, dtype=torch.float32).norm() < 10) == guard
