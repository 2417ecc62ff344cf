"""Rounds by the clock scale the learning rate, and the script never sees that."""

from unittest import mock

import pytest
import torch
from torch._dynamo.backends.common import aot_autograd

from gossipd.script.correction.gradients import GradientCorrection
from gossipd.script.hooks.optimizers import Optimizers
from gossipd.script.optimization.by_clock import PROPORTIONAL, RateScaler
from gossipd.script.processes.ranks import Ranks


def script(kind="SGD", lr=0.5, **options):
    weight = torch.ones(2, requires_grad=True)
    weight.grad = torch.ones(2)
    optimizer = getattr(torch.optim, kind)([weight], lr=lr, **options)
    return weight, optimizer, RateScaler(Optimizers(optimizer))


@pytest.mark.parametrize(
    ("kind", "options"),
    [(kind, {}) for kind in PROPORTIONAL]
    + [("AdamW", {"fused": True}), ("SGD", {"foreach": True, "momentum": 0.9})],
)
def test_the_steps_are_those_of_the_scaled_rate(kind, options):
    weight, optimizer, scaler = script(kind, **options)
    expected, plain, _ = script(kind, lr=0.125, **options)
    scaler.begin_turn(0.25, [weight])
    for _ in range(3):
        optimizer.step()
        plain.step()
    assert scaler.end_turn() == 0.25
    assert torch.equal(weight, expected)
    torch.testing.assert_close(optimizer.state_dict()["state"], plain.state_dict()["state"])


def test_hooks_closures_and_an_interrupted_script_see_their_own_rate():
    weight, optimizer, scaler = script()
    seen = []

    def look(*_):
        seen.append(optimizer.param_groups[0]["lr"])

    optimizer.register_step_pre_hook(look)
    optimizer.register_step_post_hook(look)
    scaler.begin_turn(0.25, [weight])
    optimizer.step(look)
    interrupted = mock.patch.object(torch.optim.SGD, "_init_group", side_effect=KeyboardInterrupt)
    with interrupted, pytest.raises(KeyboardInterrupt):
        optimizer.step()
    look()
    assert seen == [0.5] * 5


def test_a_rate_that_a_closure_sets_is_scaled_and_stays_beside_a_correction():
    weight, optimizer, scaler = script()
    scaler.begin_turn(0.25, [weight])
    optimizer.step()
    correction = GradientCorrection(Optimizers(optimizer), lambda: [weight], Ranks())
    correction.begin_turn(None)
    optimizer.step(lambda: optimizer.param_groups[0].update(lr=2.0))
    assert weight[0] == 1 - 0.125 - 0.5
    assert optimizer.param_groups[0]["lr"] == 2


@pytest.mark.filterwarnings("ignore:`torch.jit.script_method` is deprecated")  # in torch itself
def test_a_compiled_step_is_not_compiled_again_and_leaves_the_scaling_to_the_learner():
    torch.compiler.reset()
    graphs = []

    def backend(graph, _):
        graphs.append(graph)
        return graph

    weight, optimizer, scaler = script()
    step = torch.compile(optimizer.step, backend=aot_autograd(fw_compiler=backend))
    for factor in (0.5, 0.3, 2.0, 0.7):
        scaler.begin_turn(factor, [weight])
        step()
        assert scaler.end_turn() == 1
    assert len(graphs) == 1
    assert weight[0] == -1
