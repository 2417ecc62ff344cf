"""Draws the random numbers of differential privacy.

An attacker who knows the random numbers could remove the noise. So they come from a stream cipher
whose key comes from the operating system, and is in no file or message. torch's own generators are
not enough: the CPU's generator uses only 32 bits of a seed, which can be brute-forced, and a GPU's
generator has 64 bits but is no cipher. So a GPU gets the cipher's uniform numbers, and computes the
noise from them.
"""

from __future__ import annotations

import math
import os
from collections.abc import Callable

import numpy as np
import torch
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms
from torch import Tensor

# `Secret.normal` computes this many numbers at a time: 16 MB.
PORTION = 1 << 21
# `add_noise` draws this many at a time on a GPU. With the intermediate results, they take 8 MB.
GPU_PORTION = 1 << 18
CPU = torch.device("cpu")


class Secret:
    """Random numbers that no attacker can know or repeat.

    Normal numbers are float64, and come from uniform numbers of 53 bits (Box & Muller, 1958). Add
    them to float32 gradients in float64, and round only the result. Otherwise its last bits could
    reveal the gradients without noise (Mironov, "On significance of the least significant bits for
    differential privacy", CCS 2012).
    """

    def __init__(self) -> None:
        self._renew()

    def uniform(self, count: int) -> Tensor:
        """float64 [count] in [0, 1)."""
        if (needed := 8 * count) > self._left:
            self._renew()
        self._left -= needed
        # Encrypting zeros gives the cipher's key stream.
        words = np.frombuffer(self._stream.update(bytes(needed)), dtype=np.uint64)
        # Keep the 53 highest bits of each word, which is what a float64 can hold.
        return torch.from_numpy((words >> np.uint64(11)) * 2.0**-53)

    def normal(self, count: int, device: torch.device = CPU) -> Tensor:
        """float64 [count], with mean 0 and variance 1."""
        drawn = torch.empty(count, dtype=torch.float64, device=device)
        for part in torch.split(drawn, PORTION):
            half = (len(part) + 1) // 2
            radius = (-2 * torch.log1p(-self.uniform(half).to(device))).sqrt()
            angle = 2 * math.pi * self.uniform(half).to(device)
            pair = torch.cat([radius * angle.cos(), radius * angle.sin()])
            part.copy_(pair[: len(part)])
        return drawn

    def _renew(self) -> None:
        """Begin a new stream with a new key."""
        # `start` is a block counter of 4 bytes, followed by a nonce (RFC 8439, 2.3). The counter
        # begins at 0, because the cipher fails when it overflows, after 2**32 blocks of 64 bytes.
        key = os.urandom(32)
        start = bytes(4) + os.urandom(12)
        self._stream = Cipher(algorithms.ChaCha20(key, start), mode=None).encryptor()
        self._left = 1 << 37  # the bytes until the next renewal: half of that limit


def add_noise(
    sums: Tensor,
    normal: Callable[[int, torch.device], Tensor],
    deviation: Tensor,
    *,
    share: float = 1.0,
) -> None:
    """Add Gaussian noise in place: sums ← share · sums + deviation · noise.

    `sums` has a sum of clipped gradients in each row, [rows, values]. `deviation` is one standard
    deviation, or one for each row, [rows, 1]. `normal(count, device)` draws the standard normal
    numbers. The result is computed in the dtype of the noise, and rounded only once (see `Secret`).

    The computation stays on the device of `sums`, unless that device has no float64, like Apple's
    GPU.
    """
    device = sums.device if sums.is_cpu or _has_float64(sums.device) else CPU
    parts = [sums] if device == CPU else torch.split(sums, max(1, GPU_PORTION // len(sums)), dim=1)
    for part in parts:
        noisy = normal(part.numel(), device).view(part.shape)
        noisy *= deviation.to(noisy)
        part.copy_(noisy.add_(part.to(device), alpha=share).to(part.dtype))


def _has_float64(device: torch.device) -> bool:
    try:
        torch.ones(1, dtype=torch.float64, device=device).log1p()
    except (TypeError, RuntimeError):  # Apple's and Intel's GPUs raise these
        return False
    return True
