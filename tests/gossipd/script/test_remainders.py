"""Changes below the last bit of 16-bit weights add up in the vector."""

import numpy as np
import pytest
import torch

from gossipd.script.model.weights import weights_of
from gossipd.script.processes.ranks import Ranks

START = 1.5
KINDS = {
    "bfloat16": (lambda: torch.full((3,), START, dtype=torch.bfloat16), 2**-7),
    "float16": (lambda: torch.full((3,), START, dtype=torch.float16), 2**-10),
    "numpy": (lambda: np.full(3, START, np.float16), 2**-10),
}


class Owner:
    def __init__(self, kind):
        make, self.last_bit = KINDS[kind]
        self.w = make()
        self.weights = weights_of({"w": self.w}, Ranks())
        self.vector = np.full(3, START, np.float32)

    def write(self):
        return self.weights.write(self.vector.data, buffers=False, is_loaded=True)

    def load(self, values):
        self.vector[:] = values
        self.weights.replace(self.vector.data, buffers=False)


@pytest.mark.parametrize("kind", KINDS)
def test_a_step_that_one_of_four_owners_takes_in_each_round_is_not_lost(kind):
    owners = [Owner(kind) for _ in range(4)]
    for number in range(20):
        owners[number % 4].w += owners[0].last_bit
        assert [owner.write() for owner in owners] == [k == number % 4 for k in range(4)]
        mean = np.mean([owner.vector for owner in owners], axis=0)
        for owner in owners:
            owner.load(mean)
    for owner in owners:
        assert owner.w.tolist() == [START + 5 * owner.last_bit] * 3


@pytest.mark.parametrize("kind", KINDS)
def test_zeros_and_values_that_are_not_finite_are_written_as_they_are(kind):
    owner = Owner(kind)
    owner.load(START + owner.last_bit / 4)
    owner.w[0] = 0
    owner.w[1] = float("inf")
    owner.write()
    assert owner.vector.tolist() == [0, float("inf"), START + owner.last_bit / 4]


@pytest.mark.parametrize("kind", KINDS)
def test_an_overlap_keeps_the_steps_and_the_remainder(kind):
    owner = Owner(kind)
    bit = owner.last_bit
    sent = np.full(3, START + bit * 3 / 8, np.float32)
    owner.load(sent)
    owner.w += 2 * bit  # the steps during the exchange
    owner.vector[:] = START + bit * 5 / 8
    owner.weights.add(owner.vector.data, sent.data, buffers=False, ranges=[(0, 3)])
    owner.write()
    assert owner.vector.tolist() == [START + bit * 21 / 8] * 3
