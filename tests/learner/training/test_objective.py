import dataclasses

import numpy as np
import pytest
import torch
from torch.nn import functional

from learner.job.reading import job_from_table
from learner.job.settings import Data, Model, Training
from learner.lab.run import run
from learner.learner import Learner
from learner.model.vector import Layout
from learner.protocol import messages
from learner.training.evaluation import evaluate
from learner.training.gradients import ManyPeers, OneModule
from learner.training.objective import Objective


def samples(target, *shape):
    """Outputs float32 [..., 3] and fitting targets."""
    generator = torch.Generator().manual_seed(1)
    outputs = torch.randn(*shape, 3, generator=generator)
    if target == "class":
        return outputs, torch.randint(0, 3, shape, generator=generator)
    y = torch.randn(*shape, 3, generator=generator)
    return outputs, y if target == "value" else (y > 0).float()


@pytest.mark.parametrize(
    ("target", "function"),
    [
        ("class", functional.cross_entropy),
        ("value", functional.mse_loss),
        ("labels", functional.binary_cross_entropy_with_logits),
    ],
)
def test_the_losses_are_torchs(target, function):
    objective, (outputs, y) = Objective(target), samples(target, 8)
    torch.testing.assert_close(objective.loss(outputs, y), function(outputs, y))
    torch.testing.assert_close(objective.losses(outputs, y).mean(), function(outputs, y))
    total = objective.loss(outputs, y, reduction="sum")
    torch.testing.assert_close(total / 8, function(outputs, y))


@pytest.mark.parametrize("target", ["class", "value", "labels"])
def test_several_peers_have_their_own_losses(target):
    objective, (outputs, y) = Objective(target), samples(target, 4, 8)
    alone = [objective.losses(*each) for each in zip(outputs, y, strict=True)]
    torch.testing.assert_close(objective.losses(outputs, y), torch.stack(alone))


def test_right_answers():
    outputs = torch.tensor([[1.0, 2.0], [3.0, -1.0]])
    assert Objective("class").task.correct(outputs, torch.tensor([1, 1])).tolist() == [True, False]
    assert Objective("labels").task.correct(
        outputs, torch.tensor([[1.0, 0.0], [1, 0]])
    ).tolist() == [
        0.5,
        1,
    ]
    assert Objective("value").task.correct(outputs, outputs) is None


@pytest.mark.parametrize("target", ["value", "labels"])
def test_one_and_many_peers_agree(target):
    x, (_, y) = torch.randn(20, 5, generator=torch.Generator().manual_seed(2)), samples(target, 20)
    model = torch.nn.Sequential(torch.nn.Linear(5, 4), torch.nn.Tanh(), torch.nn.Linear(4, 3))
    layout, objective = Layout.of(model), Objective(target)
    many = ManyPeers(model, layout, x, y, objective)
    one = OneModule(model, layout, x, y, torch.get_rng_state(), objective)
    rows, batch = layout.flatten(model)[None], [torch.arange(7)]
    for given, other in zip(
        many.gradients_and_losses(rows, batch), one.gradients_and_losses(rows, batch), strict=True
    ):
        torch.testing.assert_close(given, other)
    (seen,), alone = many.evaluate(rows, x, y), evaluate(model, x, y, 6, objective=objective)
    assert (seen.accuracy is None) == (target == "value")
    assert seen.accuracy == pytest.approx(alone.accuracy)
    assert seen.loss == pytest.approx(alone.loss)


def test_bfloat16_is_for_the_forward_pass_only():
    model, (_, y) = torch.nn.Sequential(torch.nn.Linear(5, 3)), samples("class", 20)
    x = torch.randn(20, 5, generator=torch.Generator().manual_seed(2))
    layout = Layout.of(model)
    rows, batch = layout.flatten(model)[None], [torch.arange(20)]

    def gradient(make, precision):
        given = [model, layout, x, y, torch.get_rng_state()][: 5 if make is OneModule else 4]
        return make(*given, Objective(precision=precision)).gradients_and_losses(rows, batch)[0]

    for make in (OneModule, ManyPeers):
        exact, rounded = gradient(make, "fp32"), gradient(make, "bf16")
        assert rounded.dtype == torch.float32
        assert not torch.equal(exact, rounded)
        torch.testing.assert_close(exact, rounded, atol=0.01, rtol=0.02)


@pytest.fixture
def table(tmp_path):
    """A file with 200 samples: two numbers that follow from x, and whether they are positive."""
    x = np.random.default_rng(1).normal(size=(200, 4)).astype(np.float32)
    y = x @ np.array([[1, 2, 0, -1], [0, 1, 1, 0]], np.float32).T
    np.savez(tmp_path / "value.npz", x=x, y=y)
    np.savez(tmp_path / "labels.npz", x=x, y=y > 0)
    return tmp_path


@pytest.mark.parametrize("target", ["value", "labels"])
def test_a_peer_learns_other_targets(small_job, configure, table, target):
    data = Data(f"npz:{table}/{target}.npz", target=target)
    job = dataclasses.replace(small_job, data=data, model=Model("linear"))
    learner, losses = Learner(), []
    assert isinstance(learner.answer(configure(job), bytearray())[0], messages.Configured)
    for number in range(1, 9):
        learner.answer(messages.RunLocal(number), bytearray())
        learner.answer(messages.Mix.of_whole(number, 1.0, ()), bytearray())
        seen, _ = learner.answer(messages.Evaluate(), bytearray())
        losses.append(seen.test_loss)
    assert losses[-1] < 0.7 * losses[0]
    assert seen.accuracy is None if target == "value" else seen.accuracy > 0.8


@pytest.mark.parametrize("kind", ["gossip", "federated"])
@pytest.mark.parametrize("target", ["value", "labels"])
def test_the_laboratory_learns_other_targets(table, target, kind):
    job = job_from_table(
        {
            "data": {"source": f"npz:{table}/{target}.npz", "target": target},
            "training": {"rounds": 5, "local_steps": 5},
            "partition": {"parts": 3}, "model": {"name": "linear"},
        },
        source="x",
    )  # fmt: skip
    outcome = run(job, kind=kind)
    assert outcome.test_loss < 0.7 * outcome.rounds[0].test_loss[0]
    assert bool(outcome.rounds[0].accuracy) == (target == "labels")


def test_a_job_in_bfloat16_trains(small_job, configure):
    job = dataclasses.replace(small_job, training=Training(local_steps=2, precision="bf16"))
    learner = Learner()
    learner.answer(configure(job), bytearray())
    done, message = learner.answer(messages.RunLocal(1), bytearray())
    assert isinstance(done, messages.LocalDone), done
    assert len(message) == 4 * 650
