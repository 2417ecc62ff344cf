"""The fake GPU is as strict as a real one; otherwise the tests on it would show nothing."""

import pytest
import torch

from tests.fake_gpu import NAME


def test_it_refuses_what_cuda_refuses(gpu):
    there = torch.ones(3, device=NAME)
    assert (there * torch.tensor(2.0))[torch.tensor([0])].tolist() == [2.0]
    with pytest.raises(RuntimeError, match="same device"):
        there + torch.ones(3)
    with pytest.raises(TypeError, match="numpy"):
        there.numpy()
    with pytest.raises(RuntimeError, match="generator"):
        there.normal_(generator=torch.Generator())
    gpu.has_float64 = False
    with pytest.raises(TypeError, match="float64"):
        there.double()


def test_it_counts_memory_and_copies_also_of_the_backward_pass(gpu):
    weights = torch.ones(1000, device=NAME, requires_grad=True)
    weights.square().sum().backward()
    assert weights.grad.cpu().tolist() == [2.0] * 1000
    assert gpu.bytes_to_cpu == 4000
    used_bytes, weights.grad = gpu.used_bytes, None
    assert gpu.used_bytes == used_bytes - 4000
    gpu.size_bytes = 1000
    with pytest.raises(torch.OutOfMemoryError):
        weights.clone()
