"""The outer rule of `scaffold`: the damping, the momentum, and what shortening keeps."""

import math

import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st

from learner.algorithms.scaffold_outer import Evidence, next_damping_and_beta, shorten

pytestmark = pytest.mark.quick


def row(*values):
    return torch.tensor([values], dtype=torch.float32)


@pytest.mark.parametrize(
    ("damping", "agreement", "last", "move", "expected"),
    [
        (1.0, 1.0, 1, 0.1, (1, 0)),  # owners who agree get plain averaging
        (1.0, 0.5, 1, 0.0, (1, 0.5)),
        (1.0, 0.01, 1, 0.0, (1, 0.8)),
        (1.0, 1.0, -1, 0.1, (math.exp(-0.21), 1 - math.exp(-0.21))),  # a swing
        (1.0, 0.5, 1, 0.25, (1, 0.25)),  # a drift of 0.25 halves beta
        (1.0, 0.5, 0, 9.0, (1, 0)),  # the first exchange has no cosine
        (0.3, 0.5, -1, 9.0, (0.3, 0)),
    ],
)
def test_the_next_damping_and_beta(damping, agreement, last, move, expected):
    evidence = Evidence(
        is_usable=torch.tensor([[True]]),
        agreement=row(agreement),
        mean_tracker=row(1e-30),
        last_mean_tracker=row(last * 1e-30),
        steps_move=row(move),
        model=row(1),
    )
    results = next_damping_and_beta(row(damping), evidence, overlap_share=0)
    assert tuple(map(float, results)) == pytest.approx(expected)


def shortened(value, *, start, lookahead, gradient=1.0, damping=0.25):
    weights = row(value)
    shorten(
        weights,
        start=row(start),
        lookahead=row(lookahead),
        gradient=None if gradient is None else row(gradient),
        damping=row(damping),
    )
    return float(weights)


@pytest.mark.parametrize("gradient", [1.0, None])
def test_the_steps_are_shortened_and_the_lookahead_is_not(gradient):
    assert shortened(7, start=1, lookahead=2, gradient=gradient) == 4


def test_a_new_zero_and_a_change_without_gradients_stay_whole():
    assert shortened(0, start=1, lookahead=2) == 0
    assert shortened(7, start=1, lookahead=2, gradient=0.0) == 7


VALUES = st.floats(-100, 100, width=32)


@given(value=VALUES, start=VALUES, lookahead=VALUES, damping=st.floats(0.1, 1))
def test_the_result_is_between_two_values_that_the_script_has_had(value, start, lookahead, damping):
    result = shortened(value, start=start, lookahead=lookahead, damping=damping)
    assert min(start, value) <= result <= max(start, value)
