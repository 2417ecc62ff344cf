"""The generators of a Flower app on a GPU."""

import torch

from gossipd.flower.generators import Generators
from tests.fake_gpu import NAME
from tests.gossipd.test_flower_generators import check_both_keep_their_sequences


def draw():
    return torch.randn(1, device=NAME).item()


def test_each_side_keeps_the_sequence_of_its_own_seed():
    check_both_keep_their_sequences(torch.manual_seed, draw)


def test_a_gpu_that_the_client_uses_later_has_the_clients_seed(monkeypatch):
    torch.manual_seed(1)
    expected = draw()
    monkeypatch.setattr(torch.get_device_module(), "is_initialized", lambda: False, raising=False)
    with Generators().swapped():
        torch.manual_seed(2)
    assert draw() == expected
