"""Personal parts of a model stay with their owner, and shared constants become the run's."""

import json
import math
import re
from types import SimpleNamespace

import pytest
import torch
from safetensors.torch import load_file
from torch import nn

import gossipd
from gossipd.script.model.unfreezing import TrainedModel
from gossipd.script.model.untrained import MAX_HASHES, differing, explain, untrained_hashes
from gossipd.script.processes.ranks import Ranks
from learner.protocol.messages import Export, Import, Imported


class Net(nn.Module):
    def __init__(self, classes=3, seed=0):
        super().__init__()
        generator = torch.Generator().manual_seed(seed)
        self.body = nn.Linear(4, 4)
        self.bn1 = nn.BatchNorm1d(4)
        self.head = nn.Linear(4, classes)
        self.criterion = nn.CrossEntropyLoss(torch.rand(classes, generator=generator))
        self.register_buffer("order", torch.arange(4).roll(seed))
        self.register_buffer("table", torch.rand(2, generator=generator), persistent=False)
        self.mask = torch.arange(3) == seed

    def forward(self, x):
        return self.head(self.bn1(self.body(x[:, self.order % 4])))


def exchanged_names(model, **options):
    weights = TrainedModel(model, Ranks(), **options).weights
    return [name for name, _ in (*weights.parameters, *weights.buffers)]


def test_personal_parts_may_differ_in_shape():
    for classes in (3, 7):
        model = Net(classes)
        names = exchanged_names(model, personal=[model.head, model.criterion, "*.bn*"])
        assert names == ["body.weight", "body.bias"]


def test_an_entry_of_a_dictionary_can_be_personal():
    assert exchanged_names({"a": torch.ones(1), "b": torch.ones(1)}, personal="b") == ["a"]


def test_a_personal_head_is_neither_mixed_nor_corrected_nor_exported(learner, training, tmp_path):
    model = Net()
    optimizer = torch.optim.SGD(model.parameters(), lr=0.125)
    model.head.bias.data.zero_()
    model.body.bias.data.zero_()

    def train():
        peer = gossipd.attach(model, optimizer, personal=[model.head, "*.bn*", "criterion.*"])
        while not peer.finished:
            optimizer.zero_grad()
            (model.head.bias.sum() + model.body.bias.sum()).backward()
            optimizer.step()
            peer.step()

    script = training(train)
    ready = learner.configure(algorithm="scaffold")
    for number in (1, 2, 3):
        learner.round(number, theirs=torch.zeros(ready.message_bytes, dtype=torch.uint8))
    learner.ask(Export(str(tmp_path / "model")))
    learner.finish()
    script.ended()
    assert ready.dimension == 20
    assert model.head.bias.tolist() == [-0.75] * 3
    assert model.body.bias[0] != -0.75
    exported = {"body.weight", "body.bias", "order", "bn1.num_batches_tracked"}
    assert load_file(tmp_path / "model").keys() == exported


@pytest.mark.parametrize(
    ("personal", "are_compared"), [("head.*", False), ("*.bn*", True), ("body.*", True)]
)
def test_only_a_personal_head_may_have_its_own_labels(learner, script, personal, are_compared):
    model = Net(classes=2)
    model.config = SimpleNamespace(id2label={0: "cat", 1: "dog"})
    running = script(model, personal=personal)
    ready = learner.configure()
    learner.finish()
    running.ended()
    assert bool(ready.meaning) == are_compared


def test_a_personal_layer_may_be_unfrozen_later():
    model = Net()
    model.head.requires_grad_(False)
    trained = TrainedModel(model, Ranks(), personal=model.head)
    model.head.requires_grad_(True)
    assert not trained.has_grown()


def test_a_personal_layer_does_not_take_a_tied_one_with_it():
    model = Net(classes=4)
    model.head.weight = model.body.weight
    with pytest.raises(gossipd.Refused, match=r"body\.weight is tied to a personal layer"):
        exchanged_names(model, personal=model.head)


def test_shared_constants_of_any_kind_take_the_runs_values(learner, training, tmp_path):
    model = Net()

    def train():
        peer = gossipd.attach(model, shared=["order", "table", "mask"], personal="*.bn*")
        while not peer.finished:
            peer.step()

    script = training(train)
    ready = learner.configure()
    own = torch.cat([model.order, model.table, model.mask])
    wanted = torch.tensor([2.9999, 0.0001, 1, 2, 0.5, 0.25, 0, 0.9999, 1])
    theirs = torch.zeros(ready.dimension)
    theirs[-9:] = 2 * wanted - own
    learner.round(1, theirs)
    file = str(tmp_path / "model")
    learner.ask(Export(file))
    assert isinstance(learner.ask(Import(file))[0], Imported)
    learner.finish()
    script.ended()
    for state in (load_file(file), {**dict(model.named_buffers()), "mask": model.mask}):
        assert state["order"].equal(torch.tensor([3, 0, 1, 2]))
        assert state["table"].tolist() == pytest.approx([0.5, 0.25], abs=1e-6)
        assert state["mask"].tolist() == [False, True, True]


def test_a_shared_module_with_statistics_keeps_its_counter_out():
    model = Net()
    assert exchanged_names(model, shared=model.bn1) == exchanged_names(model)


@pytest.mark.parametrize("values", [torch.tensor([2**40]), torch.tensor([-math.inf])])
def test_values_that_the_vector_cannot_carry_are_not_shared(values):
    model = Net()
    model.order = values
    with pytest.raises(gossipd.Refused, match="order cannot be shared"):
        exchanged_names(model, shared="order")


def differences(first, second, **options):
    return differing(
        *(untrained_hashes(TrainedModel(m, Ranks(), **options)) for m in (first, second))
    )


def test_every_undeclared_constant_that_differs_is_named():
    other = Net(seed=1)
    other(torch.randn(5, 4))  # changes BatchNorm's statistics
    assert differences(Net(), other) == ["order", "table", "criterion.weight", "mask"]
    declared = {"shared": ["order", "table"], "personal": ["criterion.*"]}
    assert differences(Net(), other, **declared) == ["mask"]


def test_rounding_and_precision_are_no_difference():
    other = Net()
    other.table *= 1 + 2e-7
    other.criterion.bfloat16()
    assert differences(Net(), other) == []


def test_a_difference_beyond_the_listed_tensors_is_found():
    models = [nn.Linear(1, 1), nn.Linear(1, 1)]
    for owner, model in enumerate(models):
        for number in range(MAX_HASHES + 2):
            model.register_buffer(f"b{number}", torch.tensor(owner * (number > MAX_HASHES)))
    assert differences(*models) == ["further buffers"]


def test_each_difference_is_told_with_its_fate_and_both_remedies():
    replaced, kept = explain(["loss.weight", "order"], ["loss.weight"], "here", "anna")
    assert "loss.weight differs here at the start. The values of anna replace" in replaced
    assert "order differs here at the start, and will stay different" in kept
    for remedy in ("shared", "personal"):
        assert f'{remedy}=["loss.weight"]' in replaced
        assert f'{remedy}=["order"]' in kept


def advised_patterns(first, second):
    trained = TrainedModel(first, Ranks())
    buffers = [name for name, _ in trained.weights.buffers]
    warnings = explain(differences(first, second), buffers, "here", "anna")
    assert "criterion.weight" in warnings[0]
    assert "anna replace" in warnings[0]
    lists = (re.search(r"personal=(\[.*?\])", warning)[1] for warning in warnings)
    return [pattern for text in lists for pattern in json.loads(text)]


@pytest.mark.parametrize("together", [list, lambda nets: dict(zip("ab", nets, strict=True))])
def test_the_remedy_works_for_several_models(together):
    first, second = together([Net(), Net()]), together([Net(seed=1), Net()])
    assert len(differences(first, second)) == 4
    assert differences(first, second, personal=advised_patterns(first, second)) == []


def test_the_remedy_for_many_class_weights_makes_no_layer_personal():
    first, second = (nn.Sequential(*(Net(seed=seed) for _ in range(5))) for seed in (0, 1))
    patterns = advised_patterns(first, second)
    assert differences(first, second, personal=patterns) == []
    assert "0.body.weight" in exchanged_names(first, personal=patterns)
