"""All peers compare their models by the same sketch."""

import pytest
import torch

from learner.exchange.rounds.merging import FREQUENCIES, WAVE_VALUES, sketch


@pytest.mark.parametrize("size", [1, WAVE_VALUES, 3 * WAVE_VALUES + 5])
def test_a_sketch_is_the_sum_of_the_values_times_a_wave(size):
    model = torch.randn(size, generator=torch.Generator().manual_seed(1))
    places = torch.arange(size, dtype=torch.float64)
    unit = model.double() / model.double().norm()
    expected = [float(torch.cos(turn * places) @ unit) for turn in FREQUENCIES]
    assert sketch(model) == pytest.approx(expected, abs=1e-9)
