"""What training changes is exchanged, declared personal, or reported."""

import copy

import pytest
import torch
from torch import nn
from torch.nn.utils import prune

import gossipd
from gossipd.script.hooks.private_steps import PrivateTraining
from gossipd.script.model.frozen import CHUNK
from learner.protocol.messages import Snapshot


def frozen(*shape):
    return nn.Parameter(torch.zeros(shape), requires_grad=False)


class Centre(nn.Module):
    """Keeps its statistics as Keras 3 does."""

    def __init__(self):
        super().__init__()
        self.moving_mean = frozen(2)

    def forward(self, x):
        self.moving_mean.data += 1
        return x - self.moving_mean


def sgd(*modules):
    return torch.optim.SGD(nn.ModuleList(modules).parameters(), lr=0.1)


def learn(model, optimizer):
    optimizer.zero_grad()
    model(torch.eye(2)).sum().backward()
    optimizer.step()


@pytest.fixture
def said(learner, training, capsys):
    """What a script is told in three rounds of two steps, beside a neighbour with zeros."""

    def run(model, step, *arguments, then=lambda: None, **options):
        def train():
            peer = gossipd.attach(model, *arguments, **options)
            while not peer.finished:
                step(peer)
                peer.step()
            then()

        script = training(train)
        ready = learner.configure()
        for number in (1, 2, 3):
            learner.round(number, theirs=torch.zeros(ready.dimension))
        learner.finish()
        script.ended()
        return capsys.readouterr().err

    return run


@pytest.mark.parametrize(
    ("options", "mean", "reports"),
    [({}, 6, 2), ({"personal": "1.moving_mean"}, 6, 0), ({"shared": ["*moving_mean"]}, 1.75, 0)],
)
def test_statistics_in_parameters_without_gradients(said, options, mean, reports):
    optimizer = sgd(model := nn.Sequential(nn.Linear(2, 2), Centre()))
    text = said(model, lambda _: learn(model, optimizer), optimizer, **options)
    assert model[1].moving_mean.tolist() == [mean] * 2
    assert text.count("changes 1.moving_mean") == text.count('shared=["*moving_mean"]') == reports


@pytest.mark.parametrize("is_attached", [False, True])
@pytest.mark.parametrize("kind", ["buffers", "frozen weights"])
def test_a_module_that_is_not_trained_can_be_shared(said, kind, is_attached):
    optimizer = sgd(model := nn.Linear(2, 2))
    normalizer = Centre()
    if kind == "buffers":
        normalizer = nn.Module()
        normalizer.register_buffer("moving_mean", torch.zeros(2))
        normalizer.register_buffer("count", torch.tensor(0))

    def step(peer):
        if kind == "buffers":
            normalizer.moving_mean = normalizer.moving_mean + 1
        else:
            normalizer(torch.zeros(2))
        learn(model, optimizer)

    attached = [model, normalizer] if is_attached else model
    assert "differ" not in said(attached, step, optimizer, shared=[normalizer])
    assert normalizer.moving_mean.tolist() == [1.75] * 2


@pytest.mark.parametrize("option", ["shared", "personal"])
def test_declared_statistics_may_differ_when_a_script_attaches_again(said, training, option):
    optimizer = sgd(model := nn.Sequential(nn.Linear(2, 2), Centre()))
    options = {option: [model[1]]}
    said(model, lambda _: learn(model, optimizer), optimizer, **options)
    assert training(lambda: gossipd.attach(model, **options)).ended().reason == "enough"


@pytest.mark.parametrize("is_given", [True, False])
@pytest.mark.parametrize("way", ["undeclared", "personal", "module", "parameters"])
def test_weights_of_a_loss_that_contains_the_model(said, learner, way, is_given):
    optimizer = sgd(loss := nn.Sequential(model := nn.Linear(2, 2), head := nn.Linear(2, 1)))
    options = {
        "personal": {"personal": [head]},
        "module": {"shared": [loss]},
        "parameters": {"shared": head.parameters()},
    }.get(way, {})
    text = said(model, lambda _: learn(loss, optimizer), optimizer if is_given else None, **options)
    assert ("outside the attached model, with the shapes [1, 2], [1]." in text) == (not options)
    joint = nn.utils.parameters_to_vector((loss if "shared" in options else model).parameters())
    assert torch.equal(learner.ask(Snapshot())[1], joint)


def test_a_fit_that_builds_the_module_anew_is_reported(said):
    optimizer = sgd(model := nn.Linear(2, 2))

    def fit(peer):
        learn(new := copy.deepcopy(model), sgd(new))
        peer.wait()

    assert said(model, fit, optimizer).count("SGD trains another copy of the attached model") == 2


@pytest.mark.parametrize("name", ["large", "attribute", "mask", "minimum", "unsaved"])
def test_one_value_that_changes_in_the_last_round_is_reported(said, name):
    optimizer = sgd(model := nn.Linear(2, 2))
    model.large, model.attribute = frozen(CHUNK + 1), torch.zeros(3)
    model.register_buffer("mask", torch.zeros(3, dtype=torch.bool))
    model.register_buffer("minimum", torch.full((1,), torch.inf))
    model.register_buffer("unsaved", torch.zeros(3), persistent=False)

    def step(peer):
        if peer.round == 3:
            getattr(model, name).data[-1] = 1
        learn(model, optimizer)

    assert f"training changes {name}. " in said(model, step, optimizer)


def test_counters_pruned_weights_and_a_new_precision_are_not_reported(said):
    model = nn.Sequential(nn.Linear(2, 2), nn.BatchNorm1d(2), nn.Linear(2, 1).requires_grad_(False))
    with torch.no_grad():
        prune.identity(model[0], "weight")
    model.register_forward_pre_hook(lambda _, x: x[0].double())
    optimizer = sgd(model)
    assert "differ" not in said(model, lambda _: learn(model.double(), optimizer), optimizer)


def test_an_attached_state_dict_has_the_optimizers_tensors(said):
    optimizer = sgd(model := nn.Linear(2, 2))
    assert "differ" not in said(model.state_dict(), lambda _: learn(model, optimizer))


def test_steps_after_the_end_are_reported_once(said):
    optimizer = sgd(model := nn.Linear(2, 2))

    def steps(*_):
        learn(model, optimizer)
        learn(model, optimizer)

    assert said(model, steps, optimizer, then=steps).count("no longer the joint one") == 1


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"shared": ["moving"]}, "no tensor of the model has the name 'moving'"),
        ({"personal": ["0.*"]}, "requires_grad = False, or is personal"),
        ({"personal": "0.bias", "privately": PrivateTraining(0.1, print)}, "in a private script"),
        ({"personal": "1.*", "shared": "1.*"}, "1.moving_mean cannot be personal"),
        ({"shared": [torch.ones(1)]}, "must be a torch.nn.Parameter"),
        ({"shared": [nn.ReLU()]}, "this ReLU cannot be shared"),
        ({"shared": True}, "shared takes a list"),
        ({"shared": "1.*", "privately": PrivateTraining(0.1, print)}, "would get no noise"),
        ({"shared": nn.PReLU(), "privately": PrivateTraining(0.1, print)}, "would get no noise"),
    ],
)
def test_a_declaration_that_cannot_hold_is_refused(options, text):
    with pytest.raises((gossipd.Refused, TypeError), match=text):
        gossipd.attach(nn.Sequential(nn.BatchNorm1d(2), Centre()), alone=True, **options)
