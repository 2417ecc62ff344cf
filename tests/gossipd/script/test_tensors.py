"""What `attach` takes: the names of tensors, and models that cannot be exchanged."""

import copy

import numpy as np
import pytest
import torch
from safetensors.torch import load_file, save_file
from torch import nn
from torch.distributed.algorithms._checkpoint.checkpoint_wrapper import checkpoint_wrapper
from torch.nn.utils import parametrizations as P
from torch.optim.swa_utils import AveragedModel

import gossipd
from gossipd.script.model.weights import weights_of
from gossipd.script.processes.ranks import Ranks
from gossipd.script.transport.handshake import Hello
from learner.protocol.messages import Evaluate, Export, Import, Imported, SaveCheckpoint, Snapshot
from learner.script.shared_model import layout_of, stored_layout

pytestmark = pytest.mark.quick


def names(model):
    weights = weights_of(model, Ranks())
    return [name for name, _ in [*weights.parameters, *weights.buffers]]


class Scaled(nn.Module):
    """Its layers have names that wrappers use, too."""

    def __init__(self):
        super().__init__()
        self.module = nn.Linear(6, 2)
        self.text_module = nn.Linear(2, 2, bias=False)
        self.bias = nn.Parameter(torch.zeros(2))


def test_tensors_keep_the_names_of_the_users_own_model():
    own = [name for name, _ in Scaled().named_parameters()]
    assert names(Scaled()) == own
    assert names(nn.DataParallel(Scaled())) == own
    both = [Scaled(), AveragedModel(Scaled())]
    assert names(both) == [f"{number}.{name}" for number in range(2) for name in own]


def test_wrapped_layers_have_the_names_of_the_layers():
    plain = nn.Sequential(nn.Linear(2, 2), nn.BatchNorm1d(2))
    wrapped = nn.Sequential(torch.compile(checkpoint_wrapper(plain[0]), backend="eager"), plain[1])
    assert names(wrapped) == names(plain)
    assert names(torch.compile(nn.DataParallel(wrapped), backend="eager")) == names(plain)


def test_two_tensors_with_one_name_are_refused():
    model = nn.DataParallel(nn.Linear(1, 1))
    model.register_parameter("bias", nn.Parameter(torch.zeros(1)))
    with pytest.raises(gossipd.Refused, match="two tensors of the model have the name 'bias'"):
        names(model)


class Masked(nn.Module):
    """With tied weights, a counter and a mask."""

    def __init__(self):
        super().__init__()
        self.words, self.norm, self.head = nn.Embedding(3, 2), nn.BatchNorm1d(2), nn.Linear(2, 3)
        self.head.weight = self.words.weight
        self.register_buffer("mask", nn.Transformer.generate_square_subsequent_mask(3))


@pytest.mark.parametrize("make", [Scaled, Masked, lambda: P.weight_norm(nn.Linear(2, 2))])
def test_an_export_loads_in_the_users_own_code(learner, script, folder, make):
    path, model = folder / "model.safetensors", make()
    one = script(nn.DataParallel(model))
    learner.configure()
    learner.round(1)
    learner.ask(Export(str(path)))
    assert isinstance(learner.ask(Import(str(path)))[0], Imported)
    learner.ask(SaveCheckpoint())
    learner.finish()
    one.ended()
    layout = stored_layout(folder / "checkpoints")
    unhashed = {"unhashed": {"mask": True}} if make is Masked else {}
    assert layout.rest == weights_of(model, Ranks()).state_extras | unhashed
    users = make()
    users.load_state_dict(load_file(path))
    for name, tensor in model.state_dict().items():
        assert torch.equal(users.state_dict()[name], tensor)


def test_the_file_of_another_script_can_be_imported(learner, script, folder):
    """It may have more than what is exchanged here, other prefixes and another type."""
    path, model = folder / "model.safetensors", nn.Sequential(nn.Linear(2, 1), nn.BatchNorm1d(1))
    other = copy.deepcopy(model).to(torch.bfloat16)
    model[0].requires_grad_(False)
    save_file(nn.DataParallel(other).state_dict(), path)
    one = script(model, steps=0)
    learner.configure()
    assert isinstance(learner.ask(Import(str(path)))[0], Imported)
    learner.finish()
    one.ended()
    assert learner.ask(Snapshot())[1].tolist() == [1, 0, 0, 1]


def test_peers_compare_the_names_of_earlier_releases():
    hello = Hello(parameters=[("module.weight", (2,)), ("text_module.bias", (1,))])
    earlier = Hello(parameters=[("weight", (2,)), ("text_bias", (1,))])
    layout, known = (layout_of(message, buffers=True) for message in (hello, earlier))
    assert layout == known
    assert layout.digest == known.digest == "19eca6d9c4ea270b"  # of release 10f101a
    assert layout.names == ("module.weight", "text_module.bias")


def test_several_models_are_exchanged_together(learner, script, folder):
    path, models = folder / "gan.safetensors", {"generator": nn.Linear(2, 1), "critic": Scaled()}
    one = script(models, steps=0, evaluate=lambda: {"training": models["critic"].training})
    learner.configure()
    assert learner.ask(Evaluate())[0].figures == {"training": 0}
    learner.ask(Export(str(path)))
    learner.finish()
    one.ended()
    assert models["critic"].training
    nn.ModuleDict(models).load_state_dict(load_file(path))


def test_models_in_a_list_have_numbers():
    shared = nn.Linear(1, 1)
    assert names([shared, nn.DataParallel(nn.Sequential(shared, nn.Linear(1, 1, bias=False)))]) == [
        "0.weight", "0.bias", "1.1.weight",
    ]  # fmt: skip


def test_the_mask_of_an_attention_is_no_statistic():
    model = nn.BatchNorm1d(1)
    model.register_buffer("mask", nn.Transformer.generate_square_subsequent_mask(3))
    assert names(model) == ["weight", "bias", "running_mean", "running_var"]


def with_integers():
    model = nn.Linear(2, 1)
    codes = nn.Parameter(torch.ones(3, dtype=torch.int8), requires_grad=False)
    model.register_parameter("codes", codes)
    return model


def test_frozen_integers_stay_with_the_script():
    assert names(with_integers()) == ["weight", "bias"]


@pytest.mark.parametrize(
    ("model", "reason"),
    [
        (nn.Sequential(nn.LazyLinear(2)), r"0\.weight has no shape yet.*one batch before attach"),
        (nn.Sequential(nn.LazyBatchNorm1d(affine=False), nn.Linear(1, 1)), "0.running_mean has no"),
        (nn.Linear(1, 1, device="meta"), "weight has no values"),
        (3, "attach takes a torch module, a list.*not int"),
        ([], "attach takes .* not list"),
        ([nn.Linear(1, 1), "b"], "not list of Linear and str"),
        ({"a": nn.Linear(1, 1), "b": torch.ones(1)}, "not dict of Linear and Tensor"),
        (iter([nn.Parameter(torch.ones(1))]), "not list_iterator"),
        ({"a.b": nn.Linear(1, 1)}, "give the models other names"),
        ([nn.Linear(1, 1), nn.Linear(1, 1).requires_grad_(False)], "model 1 has no trainable"),
        (AveragedModel(nn.Linear(1, 1)), r"attach both: \[model, average\]"),
        ({"layer": {"w": np.ones(2)}}, "layer is a dict, not an array"),
        ({"rate": 0.1}, "rate is a float, not an array"),
        ({"z": np.ones(2, complex)}, "z is complex128"),
    ],
)
def test_what_cannot_be_trained_gets_an_answer(model, reason):
    with pytest.raises(gossipd.Refused, match=reason):
        weights_of(model, Ranks())
