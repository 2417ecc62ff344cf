import copy
import math

import pytest
import torch
from torch import nn
from torch.nn import functional
from torch.optim import lr_scheduler

from learner import seeds
from learner.data.batches import Batches
from learner.errors import LearnerError
from learner.job.settings import Optimizer
from learner.model.vector import Layout
from learner.training.trainer import clipped, select_prefix

OPTIMIZERS = [
    Optimizer(lr=0.05),
    Optimizer(lr=0.05, momentum=0, clip_norm=0.5),
    Optimizer(lr=0.05, nesterov=True, weight_decay=0.01),
    Optimizer("adam", lr=0.01, weight_decay=0.01),
    Optimizer("adamw", lr=0.01, weight_decay=0.1),
]
each_optimizer = pytest.mark.parametrize(
    "optimizer", OPTIMIZERS, ids=lambda o: f"{o.name}-{o.momentum}-{o.weight_decay}"
)


def frozen_in_front():
    """A model with BatchNorm and a frozen first layer."""
    with torch.random.fork_rng():
        torch.manual_seed(2)
        model = nn.Sequential(
            nn.Linear(6, 5), nn.BatchNorm1d(5), nn.Tanh(), nn.Linear(5, 5), nn.Linear(5, 3)
        )
    model[0].requires_grad_(False)
    model[3].bias.requires_grad_(False)
    return model


def all_trained():
    """The same model with nothing frozen, and without the bias before BatchNorm. That bias has only
    rounding errors as its gradient, which Adam would enlarge."""
    model = frozen_in_front().requires_grad_()
    model[0].bias = None
    return model


def same(left, right):
    return left.keys() == right.keys() and all(torch.equal(left[k], right[k]) for k in left)


def copied(state):
    return {name: tensor.clone() for name, tensor in state.items()}


def loss_of(trainer):
    return float(trainer.take_progress().losses)


# Compared with a plain torch loop.


def torchs(optimizer, parameters):
    if optimizer.name == "sgd":
        return torch.optim.SGD(
            parameters, lr=optimizer.lr, momentum=optimizer.momentum,
            nesterov=optimizer.nesterov, weight_decay=optimizer.weight_decay,
        )  # fmt: skip
    kind = {"adam": torch.optim.Adam, "adamw": torch.optim.AdamW}[optimizer.name]
    return kind(parameters, lr=optimizer.lr, weight_decay=optimizer.weight_decay)


def trained_by_torch(model, x, y, settings, *, steps, total):
    """The model's values after an ordinary training loop in torch."""
    model = copy.deepcopy(model).train()
    optimizer = torchs(settings, [p for p in model.parameters() if p.requires_grad])
    scheduler = lr_scheduler.ConstantLR(optimizer, factor=1)
    if settings.schedule == "cosine":
        scheduler = lr_scheduler.CosineAnnealingLR(optimizer, T_max=total)
    batches = Batches(len(y), 16, seeds.generator(1, 0, "batches"))
    for _ in range(steps):
        batch = next(batches)
        optimizer.zero_grad()
        functional.cross_entropy(model(x[batch]), y[batch]).backward()
        if settings.clip_norm:
            nn.utils.clip_grad_norm_(model.parameters(), settings.clip_norm)
        optimizer.step()
        scheduler.step()
    return Layout.of(model).flatten(model)


@pytest.mark.parametrize(
    "optimizer",
    [
        *OPTIMIZERS,
        Optimizer(lr=0.1, schedule="cosine", clip_norm=0.3),
        Optimizer("adamw", lr=0.01, schedule="cosine", clip_norm=0, weight_decay=0.2),
    ],
    ids=lambda o: f"{o.name}-{o.momentum}-{o.weight_decay}-{o.schedule}",
)
@pytest.mark.parametrize("make_model", [frozen_in_front, all_trained])
def test_steps_equal_an_ordinary_torch_loop(make_trainer, make_model, optimizer):
    model = make_model()
    trainer = make_trainer(optimizer, model=copy.deepcopy(model), rounds=4, local_steps=5)
    before = trainer.x.clone()
    x, y = trainer.compute._inputs, trainer.compute._targets
    trainer.run(15)
    expected = trained_by_torch(model, x, y, optimizer, steps=15, total=20)
    torch.testing.assert_close(trainer.x[0], expected, rtol=1e-6, atol=1e-6)
    frozen = Layout.of(model).frozen(model)
    if frozen is not None:
        assert torch.equal(trainer.x[:, frozen], before[:, frozen])


@pytest.mark.parametrize("norm", [0.5, 2.0, 100.0])
def test_each_row_is_clipped_as_torch_clips_a_model(norm):
    rows = torch.randn(3, 7, generator=torch.Generator().manual_seed(1)) * torch.tensor(
        [[0.1], [1.0], [9.0]]
    )
    expected = []
    for row in rows:
        parameter = nn.Parameter(torch.zeros(7))
        parameter.grad = row.clone()
        nn.utils.clip_grad_norm_([parameter], norm)
        expected.append(parameter.grad)
    torch.testing.assert_close(clipped(rows.clone(), norm), torch.stack(expected))


def test_no_bound_clips_nothing():
    rows = torch.full((2, 3), 1e9)
    assert torch.equal(clipped(rows.clone(), 0), rows)


# Gradients without a step.


def test_gradients_are_the_mean_over_a_rounds_batches_with_weight_decay(make_trainer):
    decay = 0.3
    with_decay = Optimizer(weight_decay=decay, clip_norm=0.2)
    trainer = make_trainer(with_decay, local_steps=3, model=frozen_in_front())
    twin = make_trainer(Optimizer(clip_norm=0.2), local_steps=3, model=frozen_in_front())
    given = trainer.gradients()
    singles = [twin.gradients(batches=1) for _ in range(3)]
    expected = sum(singles) / 3
    trained = trainer.layout.trained
    expected[:, :trained] += decay * trainer.x[:, :trained]
    frozen = trainer.layout.frozen(frozen_in_front())
    expected[:, frozen] = 0
    torch.testing.assert_close(given, expected)
    assert float(singles[0].norm()) <= 0.2
    assert trainer.take_progress().steps == 3


def test_gradients_change_no_weights_and_apply_takes_a_step(make_trainer):
    trainer = make_trainer(Optimizer(lr=0.5, momentum=0, clip_norm=0), model=frozen_in_front())
    trained = trainer.layout.trained
    before = trainer.x.clone()
    gradients = trainer.gradients(batches=1)
    assert torch.equal(trainer.x[:, :trained], before[:, :trained])
    assert not gradients[:, trained:].any()
    trainer.apply(gradients)
    torch.testing.assert_close(trainer.x[:, :trained], (before - 0.5 * gradients)[:, :trained])


# State.


@each_optimizer
def test_a_restored_run_is_bit_identical_to_an_uninterrupted_one(make_trainer, optimizer):
    straight, resumed = make_trainer(optimizer), make_trainer(optimizer)
    straight.run(7)
    saved = straight.state()
    straight.take_progress()
    straight.run(9)
    resumed.run(2)  # whatever it did before must not matter
    resumed.restore(saved)
    resumed.run(9)
    assert torch.equal(resumed.take_progress().losses, straight.take_progress().losses)
    assert same(resumed.state(), straight.state())


@each_optimizer
def test_a_state_is_a_copy_and_can_be_restored_twice(make_trainer, optimizer):
    trainer = make_trainer(optimizer)
    trainer.run(3)
    saved = trainer.state()
    before = copied(saved)
    trainer.run(2)
    after = trainer.state()
    assert same(saved, before)
    trainer.restore(saved)
    trainer.run(2)
    assert same(trainer.state(), after)
    assert same(saved, before)


def test_a_restored_run_continues_its_schedule(make_trainer):
    falling = Optimizer(lr=0.1, schedule="linear")
    straight, resumed = (make_trainer(falling, rounds=10, local_steps=2) for _ in range(2))
    straight.run(5)
    resumed.restore(straight.state())
    assert resumed.lr == straight.lr == pytest.approx(0.1 * 15 / 20)


def test_the_state_of_another_model_is_refused(make_trainer):
    other = make_trainer(model=nn.Linear(6, 3))
    before = other.state()
    with pytest.raises(LearnerError, match="another model") as caught:
        other.restore(make_trainer().state())
    assert caught.value.kind == "checkpoint"
    with pytest.raises(LearnerError, match="another model"):
        other.restore({})
    assert same(other.state(), before)


def test_a_fresh_optimizer_has_no_momentum(make_trainer):
    trainer = make_trainer()
    trainer.run(3)
    assert select_prefix("optimizer.", trainer.state())
    trainer.reset_optimizer()
    assert not select_prefix("optimizer.", trainer.state())


def test_a_batch_position_for_other_data_is_ignored(make_trainer):
    saved = make_trainer(samples=30)
    saved.run(1)
    trainer = make_trainer()
    trainer.restore(saved.state())
    trainer.run(10)
    assert trainer.take_progress().steps == 10


# Randomness.


def test_the_global_random_state_is_neither_used_nor_changed(make_trainer):
    first, second = make_trainer(), make_trainer()
    torch.manual_seed(1)
    first.run(3)
    before = torch.get_rng_state()
    torch.rand(4)
    second.run(3)
    assert same(first.state(), second.state())
    torch.manual_seed(1)
    assert torch.equal(torch.get_rng_state(), before)


def test_parts_have_different_batches(make_trainer):
    first, second = make_trainer(part=0), make_trainer(part=1)
    first.run(1)
    second.run(1)
    assert not torch.equal(first.x, second.x)


# Training.


@each_optimizer
def test_training_lowers_the_loss(make_trainer, optimizer):
    trainer = make_trainer(optimizer)
    trainer.run(5)
    first = loss_of(trainer)
    trainer.run(60)
    trainer.take_progress()
    trainer.run(5)
    assert loss_of(trainer) < first


def test_progress_is_the_mean_loss_since_the_last_call(make_trainer):
    trainer, twin = make_trainer(), make_trainer()
    assert (trainer.take_progress().losses, trainer.take_progress().steps) == (None, 0)
    trainer.run(3)
    progress = trainer.take_progress()
    each = []
    for _ in range(3):
        twin.run(1)
        each.append(loss_of(twin))
    assert progress.steps == 3
    assert progress.losses.shape == (1,)
    assert float(progress.losses) == pytest.approx(sum(each) / 3)


def test_a_round_is_local_steps_or_whole_epochs(make_trainer):
    assert make_trainer(local_steps=7).round_steps == 7
    assert make_trainer(local_epochs=2).round_steps == 2 * math.ceil(70 / 16)


@pytest.mark.parametrize("samples", [2, 5, 17])
def test_a_part_smaller_than_a_batch_trains_on_all_its_samples(make_trainer, samples):
    trainer = make_trainer(samples=samples)
    trainer.run(3)
    assert trainer.take_progress().steps == 3


def test_a_single_sample_that_batchnorm_refuses_is_reported(make_trainer):
    with pytest.raises(LearnerError, match="refused a training batch of 1 samples"):
        make_trainer(samples=1).run(1)


def test_put_copies_the_models(make_trainer):
    trainer = make_trainer()
    given = torch.randn_like(trainer.x)
    before = given.clone()
    trainer.put(given)
    assert torch.equal(trainer.x, given)
    given[:, trainer.layout.trained :] = 1
    trainer.run(1)
    assert torch.equal(given[:, : trainer.layout.trained], before[:, : trainer.layout.trained])


def test_clipping_bounds_a_step(make_trainer):
    trainer = make_trainer(Optimizer(lr=1, momentum=0, clip_norm=0.1), model=nn.Linear(6, 3))
    trainer.put(torch.tensor([[3.0] * 6 + [-3.0] * 6 + [0.0] * 9]))
    before = trainer.x.clone()
    trainer.run(1)
    assert float((trainer.x - before).norm()) == pytest.approx(0.1, rel=1e-3)


@pytest.mark.parametrize("steps", [1, 60])
def test_a_diverging_run_is_refused(make_trainer, steps):
    trainer = make_trainer(Optimizer(lr=1e3, momentum=0, weight_decay=10))
    if steps == 1:
        trainer.put(torch.full_like(trainer.x, 3e38))
    with pytest.raises(LearnerError, match="lower the learning rate") as caught:
        trainer.run(steps)
    assert caught.value.kind == "model"


def test_weights_that_are_not_finite_are_refused(make_trainer):
    trainer = make_trainer()
    trainer.check()
    trainer.x[0, 3] = math.inf
    with pytest.raises(LearnerError, match="not finite"):
        trainer.check()
