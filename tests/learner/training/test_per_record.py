"""Sums of clipped gradients of single records, against a loop over the records."""

import pytest
import torch
from torch import nn

from learner.errors import LearnerError
from learner.model.vector import Layout
from learner.training import per_record
from learner.training.gradients import ManyPeers, OneModule
from learner.training.objective import Objective

CLIP = 0.7


def by_a_loop(model, x, y, objective=Objective()):  # noqa: B008
    """The sum of clipped gradients, one parameter after the other."""
    weights = [p for p in model.parameters() if p.requires_grad]
    total = torch.zeros(sum(p.numel() for p in weights))
    for record, target in zip(x, y, strict=True):
        loss = objective.losses(model(record[None]), target[None])[0]
        flat = torch.cat([g.flatten() for g in torch.autograd.grad(loss, weights)])
        total += flat * min(1.0, CLIP / float(flat.norm()))
    return total


def random_data(*shape, classes=4):
    generator = torch.Generator().manual_seed(3)
    x = torch.randn(*shape, generator=generator)
    return x, torch.randint(classes, shape[:1], generator=generator)


@pytest.mark.parametrize("portion", [1 << 27, 300])
def test_convolutions(monkeypatch, portion):
    monkeypatch.setattr(per_record, "MAX_VALUES", portion)
    torch.manual_seed(1)
    model = nn.Sequential(
        nn.Conv2d(1, 3, 3), nn.GroupNorm(1, 3), nn.ReLU(), nn.Flatten(), nn.Linear(48, 4)
    )
    x, y = random_data(9, 1, 6, 6)
    sums, losses = per_record.of_module(model, Objective(), x, y, CLIP)
    found = torch.cat([part.flatten() for part in sums.values()])
    torch.testing.assert_close(found, by_a_loop(model, x, y))
    torch.testing.assert_close(losses, Objective().losses(model(x), y).detach())


SEQUENCES = {
    "cnn": nn.Sequential(
        nn.Conv2d(2, 3, 3, stride=2, padding=1, bias=False), nn.ReLU(inplace=True),
        nn.Conv2d(3, 4, 2), nn.MaxPool2d(2), nn.Flatten(), nn.Linear(4, 4),
    ),
    "tokens": nn.Sequential(nn.Linear(6, 5), nn.ReLU(inplace=True), nn.Flatten(), nn.Linear(60, 4)),
    "head": nn.Sequential(
        nn.Sequential(nn.Conv2d(2, 3, 3), nn.GroupNorm(1, 3)).requires_grad_(False),
        nn.Flatten(), nn.Linear(48, 4),
    ),
}  # fmt: skip


@pytest.mark.parametrize("name", SEQUENCES)
def test_all_records_at_once_give_the_same(name):
    model = SEQUENCES[name]
    assert per_record.is_sequence(model)
    x, y = random_data(9, 2, 6, 6)
    fast, losses = per_record.of_sequence(model, Objective(), x, y, CLIP)
    slow, expected = per_record.of_module(model, Objective(), x, y, CLIP)
    assert fast.keys() == slow.keys()
    for key, part in fast.items():
        torch.testing.assert_close(part, slow[key], msg=key)
    torch.testing.assert_close(losses, expected)


@pytest.mark.parametrize(
    "layer",
    [
        nn.BatchNorm2d(2),
        nn.GroupNorm(1, 2),
        nn.Conv2d(2, 2, 3, groups=2),
        nn.Conv2d(2, 2, 3, padding="same"),
        nn.Conv2d(2, 2, 3, padding="valid"),
        nn.ConvTranspose2d(2, 2, 3),
    ],
)
def test_other_layers_take_the_general_way(layer):
    assert not per_record.is_sequence(nn.Sequential(layer, nn.Flatten(), nn.Linear(4, 4)))


@pytest.mark.parametrize("bias", [True, False])
def test_many_stacked_models_of_linear_layers(bias):
    torch.manual_seed(1)
    models = [
        nn.Sequential(nn.Flatten(), nn.Linear(8, 5, bias=bias), nn.Tanh(), nn.Linear(5, 4))
        for _ in range(3)
    ]
    x, y = random_data(30, 2, 4)
    layout = Layout.of(models[0])
    vectors = torch.stack([layout.flatten(model) for model in models])
    batches = [torch.arange(4), torch.arange(4, 20), torch.empty(0, dtype=torch.long)]
    sums, losses = ManyPeers(models[0], layout, x, y).clipped_sums(vectors, batches, CLIP)
    for number, batch in enumerate(batches):
        layout.assign(models[0], vectors[number])
        expected = by_a_loop(models[0], x[batch], y[batch])
        torch.testing.assert_close(sums[number], expected)
    assert float(losses[2]) == 0.0


@pytest.mark.parametrize("target", ["value", "labels"])
def test_other_targets(target):
    torch.manual_seed(1)
    model, objective = nn.Sequential(nn.Linear(8, 2)), Objective(target)
    x, _ = random_data(7, 8)
    y = (random_data(7, 2)[0] > 0).float()
    expected = by_a_loop(model, x, y, objective)
    layout = Layout.of(model)
    state = torch.Generator().get_state()
    one = OneModule(model, layout, x, y, state, objective)
    many = ManyPeers(model, layout, x, y, objective)
    for compute in (one, many):
        sums, _ = compute.clipped_sums(layout.flatten(model)[None], [torch.arange(7)], CLIP)
        torch.testing.assert_close(sums[0], expected)


def test_a_model_that_mixes_records_is_refused():
    class Centred(nn.Module):
        def __init__(self):
            super().__init__()
            self.linear, self.mean = nn.Linear(8, 4), torch.zeros(8)

        def forward(self, x):
            self.mean.add_(x.mean(0))
            return self.linear(x - self.mean)

    x, y = random_data(5, 8)
    with pytest.raises(LearnerError, match="single record"):
        per_record.of_module(Centred(), Objective(), x, y, CLIP)


@pytest.mark.parametrize("kind", ["sequence", "module", "stacked"])
def test_in_bfloat16_a_record_counts_for_no_more_than_the_norm(kind):
    """The sums would round by more than that in bfloat16."""
    torch.manual_seed(1)
    model, objective = nn.Sequential(nn.Linear(8, 4)), Objective(precision="bf16")
    x, y = random_data(600, 8)
    x[:], y[:] = x[0], y[0]  # all gradients point the same way

    def summed(count):
        if kind == "stacked":
            layout = Layout.of(model)
            many = ManyPeers(model, layout, x, y, objective)
            return many.clipped_sums(layout.flatten(model)[None], [torch.arange(count)], CLIP)[0][0]
        sum_up = per_record.of_sequence if kind == "sequence" else per_record.of_module
        sums, _ = sum_up(model, objective, x[:count], y[:count], CLIP)
        return torch.cat([part.flatten() for part in sums.values()])

    assert float((summed(600) - summed(599)).norm()) <= 1.001 * CLIP


def test_a_layer_with_a_frozen_weight_gives_it_no_gradient():
    """Only trained weights get noise, and some algorithms send gradients."""
    model = nn.Sequential(nn.Linear(8, 4))
    model[0].weight.requires_grad_(False)
    x, y = random_data(5, 8)
    layout = Layout.of(model)
    compute = OneModule(model, layout, x, y, torch.Generator().get_state())
    sums, _ = compute.clipped_sums(layout.flatten(model)[None], [torch.arange(5)], CLIP)
    assert not sums[0, :32].any()
    assert sums[0, 32:].any()
