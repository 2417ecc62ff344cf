"""Tests that need NVIDIA's GPU. Those that can also run on the CPU do so, to keep them working."""

import os

import pytest
import torch

from tests.system.conftest import network  # noqa: F401

os.environ.setdefault("XLA_PYTHON_CLIENT_PREALLOCATE", "false")  # else JAX takes most of the GPU


@pytest.fixture(params=["cpu", pytest.param("cuda", marks=pytest.mark.cold)])
def device(request):
    if request.param == "cuda" and not torch.cuda.device_count():
        pytest.skip("needs a CUDA GPU")
    return request.param
