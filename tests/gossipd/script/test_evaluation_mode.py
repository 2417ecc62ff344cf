"""A script's `evaluate` sees the current weights, and leaves no trace in the training."""

import sys
from types import ModuleType

import pytest
import torch
from torch import nn

from gossipd.script.metrics.evaluation_mode import in_evaluation_mode
from gossipd.script.metrics.evaluations import Evaluations
from learner.protocol.messages import Evaluate, Judge, Mix, RunLocal


class MergingLayer(nn.Linear):
    """Adds its adapter to the frozen weight for evaluations, as loralib does."""

    def __init__(self):
        super().__init__(20, 20, bias=False)
        self.weight.requires_grad = False
        self.adapter = nn.Parameter(torch.randn(20, 20))
        self.is_merged = False

    def train(self, mode=True):
        if mode == self.is_merged:
            self.weight.data += -self.adapter.data if mode else self.adapter.data
            self.is_merged = not mode
        return super().train(mode)


def test_a_merged_adapter_is_taken_out_again_bit_for_bit():
    torch.manual_seed(0)
    layer = MergingLayer()
    frozen = layer.weight.clone()
    assert in_evaluation_mode(nn.Sequential(layer), lambda: layer.is_merged)()
    assert not layer.is_merged
    assert layer.weight.equal(frozen)


@pytest.mark.parametrize("ends_with_train", [False, True])
def test_each_module_gets_its_own_mode_back(ends_with_train):
    model = nn.Sequential(MergingLayer(), MergingLayer().eval(), nn.Dropout())
    in_evaluation_mode(model, lambda: model.train(ends_with_train))()
    assert [module.training for module in model.modules()] == [True, True, False, True]
    assert [model[0].is_merged, model[1].is_merged] == [False, True]


def test_within_autocast_it_sees_new_weights_and_the_next_step_has_gradients():
    model = nn.Linear(1, 1, bias=False)
    x = torch.ones(1, 1)
    with torch.autocast("cpu"):
        model(x)
        model.weight.data.fill_(8.0)
        assert in_evaluation_mode(model, lambda: model(x).item())() == 8.0
        model(x).sum().backward()
    assert model.weight.grad.item() == 1.0


def test_beside_cuda_graphs_it_runs_no_compiled_code(monkeypatch):
    calls = []

    def backend(graph, inputs):
        return lambda *values: calls.append("compiled") or graph(*values)

    model = nn.Linear(1, 1)
    compiled = torch.compile(model, backend=backend)
    evaluate = in_evaluation_mode(model, lambda: compiled(torch.ones(1, 1)))
    evaluate()
    with monkeypatch.context() as patch:
        name = "torch._inductor.cudagraph_trees"
        patch.setitem(sys.modules, name, ModuleType(name))
        patch.setattr(torch.cuda, "is_initialized", lambda: True)
        evaluate()
    assert calls == ["compiled"]
    evaluate()
    assert calls == ["compiled", "compiled"]


def test_judging_a_partner_does_not_evaluate_the_mixed_model_again(learner, script):
    model = {"w": torch.full((4,), 10.0)}
    seen = []
    running = script(model, evaluate=lambda: seen.append(model["w"][0].item()) or {"loss": 1.0})
    learner.configure()
    learner.ask(RunLocal(1))
    mix = Mix.of_whole(1, 0.5, (0.5,), senders=("bob",), judged="bob")
    learner.ask(mix, torch.zeros(4).numpy().tobytes())
    for command in (Evaluate(), Judge(), Evaluate(if_changed=True)):
        learner.ask(command)
    learner.finish()
    running.ended()
    assert seen == [4.0, 4.0, 8.0]  # the first one calls no module, and is repeated with checks


def test_an_accuracy_in_per_cent_is_named_once(capsys):
    evaluations = Evaluations(lambda: {"accuracy": 97.5})
    assert evaluations.answer() == evaluations.answer() == {"figures": {"accuracy": 97.5}}
    assert capsys.readouterr().err.count("a fraction from 0 to 1") == 1
