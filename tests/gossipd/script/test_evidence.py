"""What a script's losses prove."""

import math

import pytest

from gossipd.script.guard.evidence import Inquiry, LossHistory, Stage

USUAL = [0.1, 0.12, 0.09, 0.11] * 5
SIGNED = [-0.01, 0.02, -0.03, 0.0] * 5


@pytest.mark.parametrize(
    ("before", "jump", "losses", "verdict"),
    [
        pytest.param(USUAL, 3e4, [3, 3, 3, 0.1, 3], Stage.WORSE, id="a bad target"),
        pytest.param(USUAL, 3e3, [9e3, 8e3, 7e3, 0.1, 0.1, 6e3], Stage.WORSE, id="a bad input"),
        pytest.param(USUAL, 3e4, [3, 3, 3, 3e4, 0.1, 3], Stage.WORSE, id="two bad records"),
        pytest.param(USUAL, 50, [math.inf] * 3 + [0.1, 0.1, math.inf], Stage.WORSE, id="overflow"),
        pytest.param([-1.5, -1.4], 1e6, [900, 800, 700, -1.5, 600], Stage.WORSE, id="a density"),
        pytest.param(USUAL, 30, [0.1, 0.1, 0.1], Stage.KEEP, id="a heavy batch"),
        pytest.param(USUAL, 3e4, [0.1] * 4 + [0.3, 0.1, 0.4], Stage.WORSE, id="slow harm"),
        pytest.param(USUAL, 5, [0.5, 0.5, 0.5], Stage.KEEP, id="a rare class"),
        pytest.param(USUAL, 50, [40, 30, 20, 50, 50], Stage.KEEP, id="new data"),
        pytest.param(USUAL, 500, [50, 5, 2, 500, 500], Stage.KEEP, id="new data, learnt fast"),
        pytest.param(USUAL, 50, [50, 50, 50, 0.1, 0.1, 0.1], Stage.KEEP, id="four hard batches"),
        pytest.param(USUAL, 5, [20, 40, 80, 0.1, 5, 0.1, 5], Stage.KEEP, id="a higher rate"),
        pytest.param(SIGNED, 1400, [900, 800] * 3 + [700], Stage.KEEP, id="more rewards"),
    ],
)
def test_only_a_worse_model_is_discarded(before, jump, losses, verdict):
    inquiry = Inquiry(before, jump)
    for loss in losses:
        assert inquiry.stage not in (Stage.KEEP, Stage.WORSE)
        inquiry.add(loss, steps_left=10, is_latest=True, is_due=True)
    assert inquiry.stage is verdict


@pytest.mark.parametrize(
    ("losses", "verdict"),
    [([], Stage.UNKNOWN), ([0.1], Stage.KEEP), ([3], Stage.WORSE), ([2e4], Stage.UNKNOWN)],
)
def test_without_further_steps_the_losses_after_the_jump_decide(losses, verdict):
    inquiry = Inquiry(USUAL, 3e4)
    for loss in losses:
        inquiry.add(loss, steps_left=0, is_latest=True, is_due=True)
    assert inquiry.conclusion() is verdict


def test_a_jump_is_measured_against_recent_losses_and_those_after_a_mixing():
    history = LossHistory()
    for first in (1000.0, 2.0, 2.0):
        history.begin_turn()
        for loss in (first, *[0.01] * 50):
            history.add(loss)
    assert not history.is_jump(5.0)
    assert history.is_jump(100.0)
