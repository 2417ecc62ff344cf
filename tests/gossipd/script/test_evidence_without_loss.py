"""What a script's gradients prove, and how they are measured."""

import pytest
import torch

from gossipd.script.guard.evidence import Stage
from gossipd.script.guard.evidence_without_loss import (
    GradientHistory,
    GradientInquiry,
    Movement,
    StepInquiry,
)
from gossipd.script.guard.gradient_norms import GradientNorms
from gossipd.script.hooks.optimizers import Optimizers


@pytest.mark.parametrize(
    ("movement", "squares", "verdict"),
    [
        pytest.param(Movement.USUAL, [50] * 3 + [1, 50], Stage.WORSE, id="a bad target"),
        pytest.param(Movement.FAR, [5e5] * 3 + [1, 1, 5e5], Stage.WORSE, id="a bad input"),
        pytest.param(Movement.WRECKED, [0] * 3 + [1, 0], Stage.WORSE, id="dead units"),
        pytest.param(Movement.USUAL, [5e5] * 7, Stage.KEEP, id="unfrozen layers"),
        pytest.param(Movement.WRECKED, [50] * 3 + [1e6] * 2, Stage.KEEP, id="new data"),
        pytest.param(Movement.FAR, [1, 1e6, 1e6] * 2 + [1], Stage.KEEP, id="more rewards"),
    ],
)
def test_only_a_worse_model_is_discarded(movement, squares, verdict):
    inquiry = GradientInquiry([0.8, 1.0, 1.2] * 5, 1e6, movement)
    for square in squares:
        assert inquiry.stage not in (Stage.KEEP, Stage.WORSE)
        inquiry.add(square, steps_left=10, is_latest=True, is_due=True)
    assert inquiry.stage is verdict


@pytest.mark.parametrize("further_steps", range(4))
@pytest.mark.parametrize(("usual_change", "verdict"), [(0, Stage.UNKNOWN), (0.1, Stage.WORSE)])
def test_an_unchecked_turn_is_discarded_only_after_smaller_ones(
    usual_change, verdict, further_steps
):
    inquiry = StepInquiry(100, Movement.WRECKED, usual_change=usual_change, steps=10)
    for _ in range(further_steps):
        inquiry.add(inquiry.step_to(100), steps_left=10, is_latest=True, is_due=True)
    assert inquiry.conclusion() is verdict


def test_the_untrained_model_sets_the_scale_and_a_discarded_turn_does_not():
    history = GradientHistory()
    for square in (50, 0.01, 1e9, 0.01):
        history.begin_turn()
        for _ in range(30):
            history.add(square)
        if square == 1e9:
            history.forget_turn()
    assert not history.is_jump(4000)
    assert history.is_jump(6000)


@pytest.mark.parametrize(
    "convert",
    [torch.Tensor.half, torch.Tensor.bfloat16, torch.Tensor.cfloat, torch.Tensor.to_sparse],
)
def test_gradients_of_any_kind_are_measured(convert):
    gradient = convert(torch.full((16,), 2.0**15))
    weight = torch.zeros(16, dtype=gradient.dtype, requires_grad=True)
    weight.grad = gradient
    optimizer = torch.optim.SGD([weight])
    norms = GradientNorms()
    norms.follow(Optimizers(optimizer))
    norms.is_on = True
    optimizer.step()
    assert norms.take() == [2.0**34]
