"""Parameters and buffers that a script replaces after `attach`."""

import copy

import pytest
import torch
from torch import nn
from torch.nn.utils import prune

import gossipd
from gossipd.script.model.tensors import Tensors, dimension
from gossipd.script.model.unfreezing import TrainedModel
from gossipd.script.processes.ranks import Ranks


def network():
    return nn.Sequential(nn.Linear(2, 2), nn.BatchNorm1d(2))


def written(weights):
    out = memoryview(bytearray(4 * dimension([*weights.parameters, *weights.buffers])))
    weights.write(out, buffers=True)
    return torch.frombuffer(out, dtype=torch.float32)


CHANGES = {
    "to": lambda model: model.double().float(),
    "half": lambda model: model.half(),
    "assign": lambda model: model.load_state_dict(copy.deepcopy(model.state_dict()), assign=True),
    "buffer": lambda model: setattr(model[1], "running_mean", torch.ones(2)),
    "layer": lambda model: model.__setitem__(0, nn.Linear(2, 2)),
    "pruning": lambda model: prune.identity(model[0], "weight"),
}


@pytest.mark.parametrize("change", CHANGES)
def test_the_tensors_that_the_model_has_now_are_read_and_written(change):
    trained = TrainedModel(model := network(), Ranks())
    CHANGES[change](model)
    assert not trained.has_grown()
    tensors = [*model.parameters(), model[1].running_mean, model[1].running_var]
    for tensor in tensors:
        tensor.data.fill_(3)
    assert written(trained.weights).tolist() == [3] * 14
    trained.weights.replace(memoryview(torch.full((14,), 5.0).numpy()), buffers=True)
    assert {value for tensor in tensors for value in tensor.flatten().tolist()} == {5}


@pytest.mark.parametrize(
    ("change", "text"),
    [
        (lambda model: model.__setitem__(0, nn.Linear(2, 3)), r"\[2, 2\] at attach.*\[3, 2\] now"),
        (lambda model: setattr(model[0].weight, "data", torch.ones(3, 2)), r"\[3, 2\] now"),
        (lambda model: model.__setitem__(0, nn.Identity()), "has left the model"),
    ],
)
def test_a_parameter_that_no_longer_fits_is_named(change, text):
    weights = Tensors(model := network(), Ranks())
    change(model)
    with pytest.raises(gossipd.Refused, match=rf"0\.weight.*{text}.*before gossipd\.attach"):
        written(weights)


def test_buffers_that_cannot_be_exchanged_are_named_once(capsys):
    weights = TrainedModel(model := network(), Ranks()).weights
    model[1].running_mean = torch.ones(5)
    model.register_buffer("centre", torch.ones(2))
    model.register_buffer("cache", torch.ones(2), persistent=False)
    for _ in range(2):
        written(weights)
    grown, made = capsys.readouterr().err.splitlines()
    assert "1.running_mean had the shape [2] at attach and has [5] now" in grown
    assert "centre was made after attach: it is not exchanged" in made


def test_a_script_is_told_if_its_optimizer_keeps_the_old_tensors(learner, training, capsys):
    def train():
        model = network()
        peer = gossipd.attach(model, optimizer := torch.optim.SGD(model.parameters()))
        CHANGES["layer"](model)
        while not peer.finished:
            optimizer.step()

    script = training(train)
    learner.configure()
    learner.round(1)
    learner.round(2)
    learner.finish()
    script.ended()
    assert capsys.readouterr().err.count("0.weight was replaced after attach") == 1


@pytest.mark.parametrize("kind", [torch.bfloat16, torch.float16])
def test_means_that_differ_in_their_last_bit_give_equal_weights_of_16_bits(kind):
    halfway = torch.tensor([1, -1]) * (1 + torch.finfo(kind).eps / 2)
    for mean in (halfway.nextafter(2 * halfway), halfway.nextafter(0 * halfway)):
        weights = {"w": torch.zeros(2, dtype=kind)}
        Tensors(weights, Ranks()).replace(memoryview(mean.numpy()), buffers=False)
        assert weights["w"].tolist() == [1, -1]
