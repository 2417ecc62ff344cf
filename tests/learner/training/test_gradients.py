import copy
import itertools
import warnings

import pytest
import torch
from torch import nn
from torch.nn import functional

from learner.errors import LearnerError
from learner.job.settings import Model
from learner.model import networks as models
from learner.model.vector import Layout
from learner.training.evaluation import evaluate
from learner.training.gradients import ManyPeers, OneModule, is_plain, padded

SAMPLES, FEATURES, CLASSES = 40, 6, 3


def samples(*shape, seed=2):
    generator = torch.Generator().manual_seed(seed)
    x = torch.randn(SAMPLES, *(shape or (FEATURES,)), generator=generator)
    return x, torch.randint(0, CLASSES, (SAMPLES,), generator=generator)


def seeded(make):
    with torch.random.fork_rng():
        torch.manual_seed(4)
        return make()


def sequence(*layers):
    return nn.Sequential(nn.Linear(FEATURES, 5), *layers, nn.Linear(5, CLASSES))


def random_state(seed=3):
    return torch.Generator().manual_seed(seed).get_state()


def one_module(model, x, y):
    return OneModule(model, Layout.of(model), x, y, random_state())


def by_autograd(model, inputs, labels):
    """(the flat gradient, the loss) of a copy of the model, by torch's backward."""
    model = copy.deepcopy(model).train()
    loss = functional.cross_entropy(model(inputs), labels)
    loss.backward()
    layout = Layout.of(model, "keep")
    with torch.no_grad():
        for parameter in model.parameters():
            given = torch.zeros_like(parameter) if parameter.grad is None else parameter.grad
            parameter.copy_(given)
    return layout.flatten(model), loss.detach()


class Double(nn.Linear):
    """A subclass with another forward."""

    def forward(self, x):
        return 2 * super().forward(x)


class Tied(nn.Module):
    def __init__(self):
        super().__init__()
        self.inward, self.outward = nn.Linear(FEATURES, FEATURES), nn.Linear(FEATURES, FEATURES)
        self.outward.weight = self.inward.weight

    def forward(self, x):
        return self.outward(self.inward(x))[:, :CLASSES]


def frozen():
    model = sequence(nn.ReLU())
    model[0].weight.requires_grad_(False)
    return model


def tied_sequence():
    model = nn.Sequential(nn.Linear(4, 4), nn.ReLU(), nn.Linear(4, 4))
    model[2].weight = model[0].weight
    return model


def layer_used_twice():
    layer = nn.Linear(4, 4)
    return nn.Sequential(layer, nn.ReLU(), layer)


def spectral():
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        return nn.Sequential(nn.utils.spectral_norm(nn.Linear(FEATURES, CLASSES)))


# One module at a time.


@pytest.mark.parametrize("make", [frozen, Tied, lambda: sequence(nn.Tanh()), lambda: Double(6, 3)])
def test_the_gradient_of_one_module_equals_autograds(make):
    model, (x, y) = seeded(make), samples()
    batch = torch.arange(7, 20)
    expected, loss = by_autograd(model, x[batch], y[batch])
    given, losses = one_module(model, x, y).gradients_and_losses(
        Layout.of(model).flatten(model)[None], [batch]
    )
    assert torch.equal(given, expected[None])
    assert torch.equal(losses, loss[None])


def test_a_parameter_that_the_loss_does_not_use_has_no_gradient():
    model, (x, y) = seeded(lambda: sequence(nn.ReLU())), samples()
    model.unused = nn.Parameter(torch.ones(2))
    model.forward = lambda inputs: nn.Sequential(*list(model))(inputs)
    given, _ = one_module(model, x, y).gradients_and_losses(
        Layout.of(model).flatten(model)[None], [torch.arange(4)]
    )
    entry = [e.name for e in Layout.of(model).entries].index("unused")
    assert Layout.of(model).parts(given[0])[entry].tolist() == [0, 0]


def test_batchnorm_statistics_are_updated_in_x_and_have_no_gradient():
    model, (x, y) = seeded(lambda: sequence(nn.BatchNorm1d(5), nn.ReLU())), samples()
    layout = Layout.of(model)
    rows = layout.flatten(model)[None]
    before = rows.clone()
    batch = torch.arange(10)
    gradients, _ = one_module(model, x, y).gradients_and_losses(rows, [batch])
    reference = copy.deepcopy(model)
    layout.assign(reference, before[0])
    reference.train()(x[batch])
    assert torch.equal(rows[0], layout.flatten(reference))
    assert torch.equal(rows[:, : layout.trained], before[:, : layout.trained])
    assert not gradients[:, layout.trained :].any()
    assert gradients[:, : layout.trained].any()


def test_dropout_uses_only_its_own_random_state():
    model, (x, y) = seeded(lambda: sequence(nn.Dropout(0.5))), samples()
    rows, batch = Layout.of(model).flatten(model)[None], torch.arange(9)
    first, second = one_module(model, x, y), one_module(copy.deepcopy(model), x, y)
    torch.manual_seed(1)
    outside = torch.get_rng_state()
    one = [first.gradients_and_losses(rows, [batch])[0] for _ in range(3)]
    assert torch.equal(torch.get_rng_state(), outside)
    torch.rand(5)
    other = [second.gradients_and_losses(rows, [batch])[0] for _ in range(3)]
    assert all(map(torch.equal, one, other))
    assert not torch.equal(one[0], one[1])


def test_a_restored_computation_continues_with_the_same_dropout_and_counters():
    model = seeded(lambda: sequence(nn.BatchNorm1d(5), nn.Dropout(0.5)))
    (x, y), batch = samples(), torch.arange(9)
    rows = Layout.of(model).flatten(model)[None]
    straight, resumed = one_module(model, x, y), one_module(copy.deepcopy(model), x, y)
    straight.gradients_and_losses(rows, [batch])
    resumed.restore(straight.state())
    assert int(resumed.state()["kept.1.num_batches_tracked"]) == 1
    for _ in range(2):
        assert torch.equal(
            straight.gradients_and_losses(rows.clone(), [batch])[0],
            resumed.gradients_and_losses(rows, [batch])[0],
        )


def test_a_refused_batch_is_reported_and_the_global_random_state_is_restored():
    model, (x, y) = sequence(nn.BatchNorm1d(5)), samples()
    outside = torch.get_rng_state()
    with pytest.raises(LearnerError, match="refused a training batch of 1 samples") as caught:
        one_module(model, x, y).gradients_and_losses(
            Layout.of(model).flatten(model)[None], [torch.tensor([3])]
        )
    assert caught.value.kind == "model"
    assert torch.equal(torch.get_rng_state(), outside)


def test_the_module_has_the_first_peers_weights():
    (x, y), model = samples(), sequence()
    layout = Layout.of(model)
    rows = torch.randn(2, layout.dimension)
    for compute in (one_module(model, x, y), ManyPeers(model, layout, x, y)):
        layout.assign(model, torch.zeros(layout.dimension))
        assert torch.equal(layout.flatten(compute.module(rows)), rows[0])


# Many peers at once.

BUILT_IN = [
    (Model("linear"), (1, 2, 3)),
    (Model("linear"), (FEATURES,)),
    (Model("mlp", {"hidden": [7]}), (1, 2, 3)),
    (Model("mlp", {"hidden": [7, 4]}), (FEATURES,)),
]
ACTIVATIONS = [
    nn.Identity(), nn.ReLU(), nn.LeakyReLU(0.3), nn.Tanh(), nn.Sigmoid(), nn.GELU("tanh"),
    nn.SiLU(), nn.ELU(0.7),
]  # fmt: skip


def assert_equal_to_separate_modules(model, x, y, batches):
    """ManyPeers on random rows equals OneModule row by row."""
    assert is_plain(model)
    layout = Layout.of(model)
    generator = torch.Generator().manual_seed(8)
    own = layout.flatten(model)
    rows = own + 0.3 * torch.randn(len(batches), layout.dimension, generator=generator)
    many, one = ManyPeers(model, layout, x, y), one_module(copy.deepcopy(model), x, y)
    gradients, losses = many.gradients_and_losses(rows, batches)
    seen = many.evaluate(rows, x, y)
    for i, batch in enumerate(batches):
        expected, loss = one.gradients_and_losses(rows[i : i + 1], [batch])
        torch.testing.assert_close(gradients[i : i + 1], expected, rtol=1e-5, atol=1e-6)
        torch.testing.assert_close(losses[i : i + 1], loss, rtol=1e-6, atol=1e-6)
        (alone,) = one.evaluate(rows[i : i + 1], x, y)
        assert (seen[i].accuracy, seen[i].samples) == (alone.accuracy, alone.samples)
        assert seen[i].loss == pytest.approx(alone.loss, rel=1e-5)


@pytest.mark.parametrize(("model", "shape"), BUILT_IN)
def test_many_peers_equal_separate_modules(model, shape):
    x, y = samples(*shape)
    batches = [torch.arange(i, i + 8) for i in range(0, 32, 8)]
    assert_equal_to_separate_modules(models.build(model, shape, CLASSES, 1), x, y, batches)


def test_many_peers_with_batches_of_different_lengths():
    batches = [torch.tensor([3]), torch.arange(17), torch.tensor([5, 2, 5]), torch.arange(30, 40)]
    assert_equal_to_separate_modules(seeded(lambda: sequence(nn.ReLU())), *samples(), batches)


@pytest.mark.parametrize("activation", ACTIVATIONS, ids=lambda a: type(a).__name__)
def test_many_peers_support_every_plain_layer(activation):
    other = nn.Sequential(copy.deepcopy(activation))
    inner = nn.Sequential(activation, nn.Linear(5, 5, bias=False), other)
    model = seeded(lambda: sequence(inner, nn.Flatten(), nn.Identity()))
    assert_equal_to_separate_modules(model, *samples(), [torch.arange(5), torch.arange(20, 33)])


def test_many_peers_apply_a_repeated_layer_each_time():
    again = nn.Tanh()
    model = seeded(lambda: sequence(again, nn.Linear(5, 5), again, nn.Linear(5, 5), again))
    if is_plain(model):  # else each goes by itself, which is right too
        assert_equal_to_separate_modules(model, *samples(), [torch.arange(5), torch.arange(20, 33)])


def test_many_peers_apply_linear_layers_to_the_last_of_many_dimensions():
    model = nn.Sequential(nn.Linear(3, 2), nn.ReLU(), nn.Flatten(), nn.Linear(4, CLASSES))
    if is_plain(model):
        x, y = samples(1, 2, 3)
        assert_equal_to_separate_modules(model, x, y, [torch.arange(5), torch.arange(20, 33)])


def test_many_peers_are_evaluated_in_chunks(monkeypatch):
    (x, y), model = samples(), sequence(nn.ReLU())
    layout = Layout.of(model)
    rows = torch.randn(5, layout.dimension, generator=torch.Generator().manual_seed(1))
    many = ManyPeers(model, layout, x, y)
    whole = many.evaluate(rows, x, y)
    for at_once in (1, 2 * SAMPLES):
        monkeypatch.setattr("learner.training.gradients.EVALUATED_AT_ONCE", at_once)
        portions = many.evaluate(rows, x, y)
        assert [e.accuracy for e in portions] == [e.accuracy for e in whole]
        assert [e.loss for e in portions] == pytest.approx([e.loss for e in whole])
    layout.assign(model, rows[3])
    assert evaluate(model, x, y).accuracy == whole[3].accuracy


def test_the_models_of_many_peers_are_not_changed():
    (x, y), model = samples(), sequence(nn.ReLU())
    layout = Layout.of(model)
    rows = torch.randn(2, layout.dimension)
    before = rows.clone()
    gradients, losses = ManyPeers(model, layout, x, y).gradients_and_losses(
        rows, [torch.arange(3)] * 2
    )
    assert torch.equal(rows, before)
    assert not any(tensor.requires_grad for tensor in (rows, gradients, losses))


def test_padding_weighs_each_batch_to_one():
    lengths = [1, 4, 2]
    chosen, weights = padded([torch.arange(1, n + 1) for n in lengths])
    assert chosen.tolist() == [[1, 0, 0, 0], [1, 2, 3, 4], [1, 2, 0, 0]]
    assert weights.tolist() == [[1, 0, 0, 0], [0.25] * 4, [0.5, 0.5, 0, 0]]


# Choosing between the two.


@pytest.mark.parametrize(
    ("make", "plain"),
    [
        (lambda: models.build(Model("linear"), (4,), 3, 1), True),
        (lambda: models.build(Model("mlp"), (1, 4, 4), 3, 1), True),
        (lambda: sequence(nn.Sequential(nn.Tanh(), nn.Sequential(nn.Linear(5, 5)))), True),
        (lambda: models.build(Model("mlp", {"dropout": 0.2}), (4,), 3, 1), False),
        (lambda: models.build(Model("cnn"), (1, 8, 8), 3, 1), False),
        (lambda: models.build(Model("values", {"start": [1.0]}), (4,), 3, 1), False),
        (lambda: nn.Linear(4, 3), False),
        (lambda: sequence(nn.Dropout(0.0)), False),
        (lambda: sequence(nn.BatchNorm1d(5)), False),
        (lambda: sequence(nn.LayerNorm(5)), False),
        (lambda: sequence(Double(5, 5)), False),
        (lambda: type("OwnTable", (nn.Sequential,), {})(nn.Linear(4, 3)), False),
        (lambda: nn.Sequential(nn.Flatten(0), nn.Linear(4, 3)), False),
        (lambda: sequence().double(), False),
        (frozen, False),
        (Tied, False),
        (tied_sequence, False),
        (layer_used_twice, False),
        (spectral, False),
    ],
)  # fmt: skip
def test_only_a_sequence_of_plain_trainable_layers_is_plain(make, plain):
    assert is_plain(make()) is plain


def test_every_activation_is_plain():
    assert all(is_plain(sequence(one, other)) for one, other in itertools.pairwise(ACTIVATIONS))
