"""The noise of private gradients, and what cannot be private."""

import pytest
import torch
from torch import nn

from gossipd.secret_noise import Secret
from learner.errors import LearnerError
from learner.job.settings import Job, Model, Optimizer, Privacy, Robust, Training
from learner.model import networks
from learner.model.vector import Layout
from learner.training.private_gradients import PrivateGradients, check_layers

JOB = Job(privacy=Privacy("records", clip=0.5), training=Training(batch_size=10))


class Nothing:
    """A Computation whose gradients are 0."""

    def clipped_sums(self, x, batches, clip):
        return torch.zeros_like(x), torch.zeros(len(x))


def noisy(job, model, noise=3.0, frozen=None, **layout):
    layout = Layout.of(model, **layout)
    x = layout.flatten(model)[None]
    compute = PrivateGradients(Nothing(), layout, Secret(), job, frozen)
    compute.use_noise([noise], x)
    return compute.gradients_and_losses(x, [])[0][0], layout


def test_trained_values_get_noise_and_others_none():
    model = nn.Sequential(nn.Linear(300, 100), nn.BatchNorm1d(100), nn.Linear(100, 100))
    gradients, layout = noisy(JOB, model)
    weights, buffers = gradients[: layout.trained], gradients[layout.trained :]
    assert float(weights.std()) == pytest.approx(3.0 * 0.5 / 10, rel=0.02)
    assert len(buffers) == 200
    assert not buffers.any()
    model[0].requires_grad_(False)
    gradients, layout = noisy(JOB, model, frozen=layout.frozen(model))
    assert not gradients[:30_100].any()
    assert gradients[30_100 : layout.trained].all()
    gradients, layout = noisy(JOB, model, frozen_last=True)
    assert gradients[: layout.trained - layout.fixed].all()
    assert not gradients[layout.trained - layout.fixed :].any()


def test_batchnorm_is_refused_unless_it_is_frozen():
    model = nn.Sequential(nn.Linear(4, 4), nn.BatchNorm1d(4), nn.Linear(4, 2))
    with pytest.raises(LearnerError, match=r"1 .BatchNorm1d.*GroupNorm"):
        check_layers(model)
    model[1].requires_grad_(False)
    check_layers(model)


def test_noise_that_hides_liars_is_refused():
    job = Job(
        model=Model("linear"), privacy=Privacy("records"), robust=Robust(liars=2),
        optimizer=Optimizer(lr=0.1), training=Training(batch_size=32),
    )  # fmt: skip
    model = networks.build(job.model, (64,), 10, 1)
    noisy(job, model, noise=2.0)
    with pytest.raises(LearnerError, match=r"hides liars.*smaller optimizer\.lr"):
        noisy(job, model, noise=40.0)
