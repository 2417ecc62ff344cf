"""The guard measures, repairs and copies the state of real quantized optimizers."""

import math
import warnings
from types import SimpleNamespace

import pytest
import torch
from torch import nn

from gossipd.script.guard.recovery import Recovery
from gossipd.script.hooks.optimizers import Optimizers
from gossipd.script.model.unfreezing import TrainedModel
from gossipd.script.optimization.optimizer_state import ExactCopy
from gossipd.script.processes.ranks import Ranks
from gossipd.system.scratch import IN_MEMORY

ADAPTIVE = [
    *(f"torchao.optim.{name}" for name in ("AdamW8bit", "AdamW4bit", "AdamWFp8")),
    *(f"bitsandbytes.optim.{name}" for name in ("AdamW8bit", "AdamW32bit", "AdEMAMix8bit")),
    "bitsandbytes.optim.RMSprop8bit",
]
ALL = [*ADAPTIVE, "bitsandbytes.optim.Lion8bit"]


def imported(path):
    module, _, name = path.rpartition(".")
    with warnings.catch_warnings(action="ignore"):
        return getattr(pytest.importorskip(module), name)


@pytest.fixture(autouse=True)
def without_compiler(monkeypatch):
    monkeypatch.setattr(torch, "compile", lambda function=None, **_: function or (lambda f: f))


class Run:
    """A layer that is large enough to be quantized, after a good turn."""

    def __init__(self, optimizer_path, good_steps=20):
        torch.manual_seed(0)
        self.model = nn.Linear(64, 64, bias=False)
        self.optimizer = imported(optimizer_path)(self.model.parameters(), lr=0.001)
        trained = TrainedModel(self.model, Ranks())
        self.recovery = Recovery(trained, Optimizers(self.optimizer), Ranks())
        self.usual_step = self.train(good_steps)
        self.attachment = SimpleNamespace(
            segments=SimpleNamespace(model=self.model.weight.detach().clone().numpy().data),
            welcome=SimpleNamespace(exchanges_buffers=False),
            scratch=IN_MEMORY,
        )
        self.recovery.on_attached(self.attachment)

    def train(self, steps, scale=1.0):
        """Return by how much the last step has lowered the weights."""
        weight = self.model.weight
        before = weight.detach()
        for _ in range(steps):
            before = weight.detach().clone()
            weight.grad = scale * torch.linspace(1, 2, 4096).view(64, 64)
            self.optimizer.step()
            self.recovery.after_step()
        return float((before - weight.detach()).mean())


@pytest.mark.parametrize("scale", [-1e6, math.nan])
@pytest.mark.parametrize("optimizer", ALL)
def test_after_an_accident_the_steps_are_as_before(optimizer, scale):
    run = Run(optimizer)
    run.train(1, scale)
    run.recovery.return_to_good(run.attachment)
    assert run.train(20) == pytest.approx(run.usual_step, rel=0.6)


@pytest.mark.parametrize("optimizer", ADAPTIVE)
def test_second_moments_are_cut_only_if_they_have_jumped(optimizer):
    run = Run(optimizer)
    assert not run.recovery.cut_moments()
    run.train(1, -1e6)
    assert run.recovery.cut_moments()
    assert run.train(30) == pytest.approx(run.usual_step, rel=0.6)


@pytest.mark.parametrize("optimizer", ALL)
def test_a_model_that_was_set_aside_goes_on_with_the_same_bits(optimizer):
    run = Run(optimizer)
    suspect = run.recovery.set_aside(run.attachment)
    run.recovery.return_to_good(run.attachment)
    run.train(2, -3.0)
    run.recovery.bring_back(run.attachment, suspect)
    run.train(2)
    undisturbed = Run(optimizer)
    undisturbed.train(2)
    assert torch.equal(run.model.weight, undisturbed.model.weight)


@pytest.mark.parametrize("good_steps", [0, 3])
@pytest.mark.parametrize("name", ["AdamW", "NAdam", "Adamax", "RMSprop", "Adagrad", "Adadelta"])
def test_the_guard_replaces_no_tensor_that_a_cuda_graph_may_hold(name, good_steps):
    run = Run(f"torch.optim.{name}", good_steps)
    run.train(2, 1e6)
    state = run.optimizer.state[run.model.weight]
    held = dict(state)
    suspect = run.recovery.set_aside(run.attachment)
    run.recovery.cut_moments()
    run.recovery.return_to_good(run.attachment)
    assert int(held["step"]) == (good_steps + 2 if good_steps else 0)
    run.recovery.bring_back(run.attachment, suspect)
    assert [key for key in held if state[key] is not held[key]] == []


def test_a_quantized_weight_is_put_back():
    kind = imported("torchao.prototype.quantized_training.Int8QuantizedTrainingLinearWeight")
    weight = nn.Parameter(kind.from_float(torch.linspace(-1, 1, 16).view(4, 4)))
    before = weight.dequantize()
    (copy,) = ExactCopy.of_all([weight])
    weight.detach().copy_(torch.ones(4, 4))
    copy.write_to(weight)
    assert torch.equal(weight.dequantize(), before)
