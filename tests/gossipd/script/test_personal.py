"""Personal tensors and arrays are named, copied and written back."""

import numpy as np
import pytest
import torch
from torch import nn

import gossipd
from gossipd.script.model.declarations import Declarations
from gossipd.script.personal.tensors import PersonalTensors
from learner.protocol.messages import ChooseCandidate, Evaluate, KeepCandidate


def personal_of(model, personal):
    return PersonalTensors(Declarations(model, personal=personal))


def test_the_names_are_those_of_an_export():
    first, second, outside = nn.Linear(1, 1), nn.DataParallel(nn.Linear(1, 1)), nn.Linear(1, 1)
    named = personal_of({"a": first, "b": second}, ["*bias", outside]).named()
    assert [*named] == ["a.bias", "b.bias", "#0", "#1"]


@pytest.mark.parametrize("dtype", [torch.float64, torch.bfloat16])
def test_weights_and_statistics_come_back_exactly(dtype):
    model = nn.Sequential(nn.Linear(3, 2), nn.BatchNorm1d(2)).to(dtype)
    model[0].weight.data = torch.randn(3, 2, dtype=dtype).T  # not contiguous
    model(torch.randn(5, 3, dtype=dtype))
    before = {name: tensor.clone() for name, tensor in model.state_dict().items()}
    personal = personal_of(model, "*")
    copies = personal.copy()
    for tensor in model.state_dict().values():
        tensor.add_(1)
    personal.write(copies)
    torch.testing.assert_close(dict(model.state_dict()), before, rtol=0, atol=0)


def test_a_lazy_layer_gets_its_shape_from_the_copy():
    trained, fresh = nn.LazyLinear(2), nn.LazyLinear(2)
    assert personal_of(trained, "*").copy() == {}
    outputs = trained(torch.ones(3))
    personal_of(fresh, "*").write(personal_of(trained, "*").copy())
    assert torch.equal(fresh(torch.ones(3)), outputs)


def test_an_array_stays_personal_when_a_step_replaces_it():
    model = {"body": np.zeros(2), "head[0]": np.ones(1)}
    personal = personal_of(model, model["head[0]"])
    copies = personal.copy()
    model["head[0]"] = model["head[0]"] + 5
    personal.write(copies)
    assert ([*copies], model["head[0]"].tolist()) == (["head[0]"], [1])


def test_a_personal_array_is_not_mixed_and_comes_with_the_best_model(learner, training, tmp_path):
    model = {"w": np.full(4, 10, np.float32), "own": np.zeros(1)}
    options = {"evaluate": lambda: {"loss": 1.0, "records": 30}, "best": "loss"}

    def train():
        peer = gossipd.attach(model, personal=[model["own"]], **options)
        while not peer.finished:
            model["own"] -= 1
            peer.step()
        return peer

    running = training(train)
    assert learner.configure().dimension == 4
    learner.round(1, torch.zeros(4))
    learner.ask(Evaluate())
    kept, _ = learner.ask(KeepCandidate("1", ()))
    learner.round(2, torch.zeros(4))
    learner.ask(ChooseCandidate("1", kept.sha256, str(tmp_path / "best"), 1, "loss", 1.0, ("ann",)))
    learner.finish()
    peer = running.ended()
    assert model["own"][0] == -4
    peer.load_best()
    assert model["own"][0] == -2
