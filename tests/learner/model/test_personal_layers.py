"""`model.personal`: layers that each peer trains for itself."""

import dataclasses

import pytest
import torch
from safetensors.torch import load_file
from torch import nn
from torch.nn.utils.parametrizations import weight_norm

from learner.errors import LearnerError
from learner.job.reading import job_from_table
from learner.job.settings import Model
from learner.lab import Liars, run
from learner.lab.conditions import Conditions
from learner.lab.rounds import distance
from learner.learner import Learner
from learner.model.trained_part import personal_tensors
from learner.protocol import messages
from learner.schema import SchemaError


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.body = nn.Sequential(nn.Linear(4, 3), nn.BatchNorm1d(3), nn.Linear(3, 3))
        self.norm = nn.BatchNorm1d(3)
        self.output = weight_norm(nn.Linear(3, 2))


@pytest.mark.parametrize(
    ("wanted", "found"),
    [
        (["output"], {"output.bias", "output.parametrizations.weight.original0",
                      "output.parametrizations.weight.original1"}),
        (["body.0"], {"body.0.weight", "body.0.bias"}),
        (["norm"], {f"norm.{name}" for name in ("weight", "bias", "running_mean", "running_var",
                                                "num_batches_tracked")}),
    ],
)  # fmt: skip
def test_a_name_stands_for_a_layer_with_all_that_is_in_it(wanted, found):
    assert personal_tensors(Net(), wanted) == found


def test_patterns_and_the_last_layer_have_names():
    net = Net()
    assert personal_tensors(net, ["head"]) == personal_tensors(net, ["output"])
    assert {name.split(".")[0] for name in personal_tensors(net, ["*put", "nor?"])} == {
        "output", "norm",
    }  # fmt: skip
    assert len(personal_tensors(net, ["body"])) == 9


def test_a_wrong_name_is_refused_with_those_that_exist():
    layers = r"'haed'; the layers are body\.0, body\.1, body\.2, norm, output, and head is the one"
    with pytest.raises(LearnerError, match=layers):
        personal_tensors(Net(), ["haed"])
    with pytest.raises(LearnerError, match="no layer that is trained would be sent"):
        personal_tensors(Net(), ["*"])
    tied = Net()
    tied.body[2].weight = tied.body[0].weight = nn.Parameter(torch.zeros(3, 3))
    with pytest.raises(LearnerError, match="is the same tensor as"):
        personal_tensors(tied, ["body.2"])


@pytest.mark.parametrize(
    ("table", "reason"),
    [
        ({"model": {"name": "script", "personal": ["a"]}, "data": {"source": "none"}}, "attach"),
        ({"algorithm": "sgp", "model": {"personal": ["a"]}}, "needs whole messages"),
        ({"gossip": {"fragments": 2}, "model": {"personal": ["a"]}}, "gossip.fragments"),
    ],
)
def test_jobs_that_cannot_have_them_say_why(table, reason):
    with pytest.raises(SchemaError, match=reason):
        job_from_table(table, source="job")


def test_a_job_without_them_is_the_text_that_it_was():
    assert "personal" not in job_from_table({}, source="job").to_json()


@pytest.fixture
def learner(small_job, configure):
    """A learner whose head is personal, after a round."""
    model = Model("mlp", options={"hidden": [8]}, personal=("head",))

    def ask(command, payload=b""):
        reply, data = learner.answer(command, payload)
        assert not isinstance(reply, messages.Failed), reply
        return reply, torch.frombuffer(bytearray(data), dtype=torch.float32) if len(data) else None

    learner = Learner()
    ready, _ = learner.answer(configure(dataclasses.replace(small_job, model=model)), b"")
    ask(messages.RunLocal(1))
    ask(messages.Mix.of_whole(1, 1.0, ()))
    learner.ask, learner.ready = ask, ready
    return learner


def test_neighbours_get_a_model_without_them_and_a_joining_peer_keeps_its_own(learner):
    whole = learner.ask(messages.Snapshot())[1]
    shared = learner.ask(messages.Snapshot(fragment=1))[1]
    assert torch.equal(shared, whole[:520])
    assert learner.ready.fragment_values == learner.ready.values == 520
    learner.ask(messages.Bootstrap(5, (1.0,), 0, 1, True), bytearray((shared + 1).numpy()))
    after = learner.ask(messages.Snapshot())[1]
    assert torch.equal(after[:520], shared + 1)
    assert torch.equal(after[520:], whole[520:])


def test_a_file_has_the_whole_model(learner, tmp_path):
    path = tmp_path / "m.safetensors"
    before = learner.ask(messages.Snapshot())[1]
    learner.ask(messages.Export(str(path)))
    assert load_file(path)["3.weight"].flatten().equal(before[520:600])
    learner.ask(messages.RunLocal(2))
    assert not torch.equal(learner.ask(messages.Snapshot())[1], before)
    learner.ask(messages.Import(str(path)))
    assert torch.equal(learner.ask(messages.Snapshot())[1], before)


@pytest.mark.parametrize(
    ("changes", "liars", "conditions"),
    [
        ({"robust": {"liars": 1}}, Liars("SignFlipping", peers=(0,)), Conditions()),
        ({"training": {"mode": "async"}}, Liars(), Conditions()),
        ({}, Liars(), Conditions(absent=(3,), joins=((10, 3),))),
        ({"gossip": {"wire": "sparse"}}, Liars(), Conditions()),
    ],
)  # fmt: skip
def test_the_others_layers_agree_under_all_conditions(changes, liars, conditions):
    table = {
        "algorithm": "dpsgd",
        "model": {"options": {"hidden": [8]}, "personal": ["head"]},
        "partition": {"kind": "dirichlet", "alpha": 0.5, "parts": 6},
        "gossip": {"topology": "complete", **changes.get("gossip", {})},
        "training": {
            "rounds": 15,
            "local_steps": 2,
            "merge": "never",
            **changes.get("training", {}),
        },
    }
    job = job_from_table({**changes, **table}, source="job")
    outcome = run(job, liars=liars, conditions=conditions)
    heads = outcome.models[1:, 520:]
    assert outcome.error == ""
    assert outcome.rounds[-1].distance < distance(heads) / 2
