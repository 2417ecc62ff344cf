import numpy as np
import pytest
import torch

from learner.exchange.level_code import LevelCode
from learner.exchange.planned_messages import by_block
from learner.exchange.sliced.tracker_code import compress
from learner.kernels.blocks import Blocks
from tests.learner.exchange.test_level_code import error, noise

SIZES = [20_000, 10_000]
COUNT = sum(SIZES)


def sent(tracker, last):
    """Return what arrives of a tracker at one bit a value, and the factors."""
    blocks = Blocks(SIZES)
    halves = blocks.array(last.bfloat16()[None])
    coded = compress(by_block(tracker), lambda b: halves[b.part], 1.0, code=LevelCode(blocks))
    arrived = blocks.map(lambda block: coded.values(block, halves[block.part]))
    return torch.from_numpy(np.concatenate(arrived)), coded.factors


def test_what_the_last_mean_has_takes_no_bits_and_each_tensor_has_its_factor():
    last = noise(COUNT, seed=1)
    factors = torch.tensor([0.9, -0.5]).repeat_interleave(torch.tensor(SIZES))
    tracker = factors * last + 0.05 * noise(COUNT)
    arrived, found = sent(tracker, last)
    assert found == pytest.approx([0.9, -0.5], abs=0.01)
    assert error(arrived, tracker) < 0.05


@pytest.mark.parametrize("scale", [1e-30, 1e-3, 1.0, 1e30])
def test_an_unrelated_last_mean_costs_nothing(scale):
    tracker = noise(COUNT)
    without, _ = sent(tracker, torch.zeros(COUNT))
    arrived, found = sent(tracker, scale * noise(COUNT, seed=1))
    assert error(arrived, tracker) < 1.01 * error(without, tracker)
    assert (np.abs(found) <= 1).all()
