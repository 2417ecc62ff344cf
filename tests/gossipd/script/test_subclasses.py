"""Subclasses of Tensor are exchanged and compared by their values."""

import pytest
import torch
from torch import nn

from gossipd.attaching import _has_trained_already
from gossipd.script.hooks.optimizers import Optimizers
from gossipd.script.model.frozen import hash_tensor
from gossipd.script.model.unfreezing import TrainedModel
from gossipd.script.model.weights import weights_of
from gossipd.script.processes.ranks import Ranks
from gossipd.script.protocol import Refused
from tests.gossipd.pytorch_ways import WAYS, WIDTH


class Tagged(torch.Tensor):
    pass


class Opaque(torch.Tensor):
    """Only its library's kernels could read it."""

    def __new__(cls, codes):
        tensor = torch.Tensor._make_wrapper_subclass(cls, codes.shape, dtype=torch.float32)
        tensor.codes = codes
        return tensor

    def __tensor_flatten__(self):
        return ["codes"], None

    @classmethod
    def __torch_dispatch__(cls, operation, types, arguments, options=None):
        if operation is torch.ops.aten.detach.default:
            return Opaque(arguments[0].codes)
        raise NotImplementedError(operation)


def exchanged(model):
    """Give a model some values, and add a change. Returns what it has then, and should have."""
    weights = weights_of(model, Ranks())
    joint = torch.linspace(-1, 1, sum(tensor.numel() for tensor in weights.tensors()))
    weights.replace(joint.numpy().data, buffers=True)
    weights.add(
        (2 * joint).numpy().data, joint.clone().numpy().data, buffers=True, ranges=[(0, len(joint))]
    )
    written = torch.zeros_like(joint)
    weights.write(written.numpy().data, buffers=True)
    return written, 2 * joint


def test_a_dictionary_may_have_a_subclass():
    assert torch.equal(*exchanged({"w": torch.zeros(5).as_subclass(Tagged).requires_grad_()}))


def test_an_unreadable_tensor_is_compared_by_its_bytes_and_not_exchanged():
    hashes = [hash_tensor("w", Opaque(torch.tensor([1, last]))) for last in (2, 2, 3)]
    assert hashes[0] == hashes[1] != hashes[2]
    model = nn.Linear(2, 2)
    model.register_buffer("table", Opaque(torch.arange(2)))
    assert weights_of(model, Ranks()).buffers == []
    with pytest.raises(Refused, match="cannot read the values of a Opaque"):
        exchanged({"w": model.table})


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize(("way", "error"), [("trained int8", 3 / 127), ("int8 products", 0)])
def test_torchao_weights_take_the_joint_values(way, error):
    torch.testing.assert_close(*exchanged(WAYS[way]().model), rtol=0, atol=error)


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("way", ["torchao AdamW8bit", "bitsandbytes AdamW8bit"])
def test_quantized_momentum_shows_that_a_script_has_trained(monkeypatch, way):
    script = WAYS[way]()
    monkeypatch.setattr(torch, "compile", lambda function, **_: function)
    arguments = TrainedModel(script.model, Ranks()), Optimizers(script.optimizer)
    assert not _has_trained_already(*arguments)
    script.step(torch.ones(2, WIDTH))
    script.model.zero_grad()
    assert _has_trained_already(*arguments)
