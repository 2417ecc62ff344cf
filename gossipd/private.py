"""Adds differential privacy (DP-SGD) to a training script. It needs opacus.

    peer, model, optimizer, loader = attach(model, optimizer, loader)    # then train as usual

The job sets the clipping norm and the noise. The daemon counts the steps against its privacy budget
before they are taken (docs/protection/privacy.md).

Rules kept here:
- an attacker who knows the random numbers could remove the noise. So they come from a stream cipher
  whose key comes from the operating system, and is in no file or message. torch's own generators
  are not enough: the CPU's generator uses only 32 bits of a seed, which can be brute-forced, and a
  GPU's generator has 64 bits but is no cipher. So a GPU gets the cipher's uniform numbers, and
  computes the noise from them;
- a record appears at most once in a step, so a private script must be a single process;
- the optimizer's real steps are counted, no matter when the script calls `peer.step`. Each step is
  checked before it is taken (`gossipd.script.hooks.private_steps`).
"""

from __future__ import annotations

import math
import os
import warnings
import weakref
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import numpy as np
import torch
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms
from torch import Tensor, nn
from torch.utils.data import DataLoader, Sampler

from gossipd.attaching import attach as attach_plain
from gossipd.peer import Peer
from gossipd.script.hooks.private_records import batches_per_pass, records_of
from gossipd.script.hooks.private_steps import PrivateSteps, PrivateTraining, UnusedBatches
from gossipd.script.hooks.step_hooks import weakly
from gossipd.script.protocol import Message, Refused

# `Secret.normal` computes this many numbers at a time: 16 MB.
PORTION = 1 << 21
# `add_noise` draws this many at a time on a GPU. With the intermediate results, they take 8 MB.
GPU_PORTION = 1 << 18
CPU = torch.device("cpu")
NOT_PRIVATE = (
    "the network's job has no privacy, so this script would add noise for nothing; use"
    " gossipd.attach, or submit a job with privacy.mechanism"
)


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


class RandomBatches(Sampler[list[int]]):
    """Poisson sampling: each of the `records`, which are indices of the data set, is in a batch
    with the probability `rate`.
    """

    def __init__(self, secret: Secret, records: Sequence[int], rate: float) -> None:
        self._secret = secret
        self._records = records
        self._rate = rate
        # The sizes of the drawn batches. `PrivateSteps` checks that each step uses up one of them.
        self.unused = UnusedBatches()

    def __len__(self) -> int:
        return max(1, round(1 / self._rate))

    def __iter__(self) -> Iterator[list[int]]:
        for _ in range(len(self)):
            chosen = self._secret.uniform(len(self._records)) < self._rate
            self.unused.add(int(chosen.sum()))
            yield [self._records[place] for place in chosen.nonzero().flatten().tolist()]


def attach(
    model: nn.Module, optimizer: torch.optim.Optimizer, loader: DataLoader[Any], **options: Any
) -> tuple[Peer, nn.Module, Any, Any]:
    """Make a script's training private, and attach it to the daemon. Returns the peer, and the
    model, optimizer and data loader that the script must use from now on.

    The loss must be a mean over the batch. The loader's data set must have a length. Batches are
    drawn at random from the records of its sampler, and the loader's batch size becomes their mean
    size. `options` are passed on to `gossipd.attach`.

    Raises NotRunning, Refused (also for a script with several processes, or a sampler with rules of
    its own), and opacus' errors for a model with layers such as BatchNorm. The returned optimizer
    raises Refused for a step that would not be private, and does nothing after the job has ended.
    """
    from opacus import PrivacyEngine  # imported here: the learner only needs `Secret`
    from opacus.data_loader import DPDataLoader

    if torch.distributed.is_available() and torch.distributed.is_initialized():
        raise Refused("a private script must be one process, or a record could count several times")
    secret = Secret()
    records = records_of(loader)
    rate = 1 / batches_per_pass(loader, len(records))
    batches = RandomBatches(secret, records, rate)
    # opacus' loader can collate empty batches. Its sampler is replaced by one with secret numbers.
    loader = DPDataLoader.from_data_loader(loader)
    vars(loader).update(batch_sampler=batches, sample_rate=rate)  # DataLoader has no other way
    with warnings.catch_warnings():
        # That warning is about opacus' own random numbers, of which none is used.
        warnings.filterwarnings("ignore", "Secure RNG turned off")
        engine = PrivacyEngine()
    # The noise and the clipping norm are placeholders until `on_turn` sets them. With
    # `poisson_sampling=True`, opacus would put its own sampler back.
    module, dp_optimizer, loader = engine.make_private(
        module=model,
        optimizer=optimizer,
        data_loader=loader,
        poisson_sampling=False,
        noise_multiplier=0.0,
        max_grad_norm=1.0,
    )
    dp_optimizer.expected_batch_size = int(len(records) * rate)  # opacus counts the whole data set
    module.forbid_grad_accumulation()
    steps = PrivateSteps(model, dp_optimizer, batches.unused)
    _use_secret_noise(dp_optimizer, secret)

    def on_turn(message: Message) -> None:
        """Take the noise multiplier and the clipping norm from the learner's message that starts a
        turn. The noise is 0 if the job has no privacy.
        """
        if not message["noise"]:
            raise Refused(NOT_PRIVATE)
        dp_optimizer.noise_multiplier = message["noise"]
        dp_optimizer.max_grad_norm = message["clip"]
        steps.begin_turn()

    options.setdefault("found_samples", len(records))
    privately = PrivateTraining(1 / len(batches), on_turn, steps.check)
    peer = attach_plain(model, dp_optimizer, privately=privately, **options)
    steps.guard(peer)  # from now on, the optimizer takes only steps that the daemon has counted
    return peer, module, dp_optimizer, loader


def _use_secret_noise(dp_optimizer: Any, secret: Secret) -> None:
    """Replace the method `add_noise` of opacus' optimizer by one that draws from `secret`."""
    # The optimizer keeps the function below, so strong references to it would form a cycle.
    add_opacus_noise = weakly(dp_optimizer.add_noise)
    optimizer: Any = weakref.proxy(dp_optimizer)

    def add_secret_noise() -> None:
        # Let opacus prepare the gradients without its own noise. Then restore the true multiplier,
        # which opacus' accountants read.
        multiplier = optimizer.noise_multiplier
        optimizer.noise_multiplier = 0.0
        try:
            add_opacus_noise()
        finally:
            optimizer.noise_multiplier = multiplier
        deviation = torch.tensor(
            multiplier * optimizer.max_grad_norm, dtype=torch.float64, device=CPU
        )
        for weight in optimizer.params:
            weight.grad = weight.grad.clone(memory_format=torch.contiguous_format)
            add_noise(weight.grad.view(1, weight.numel()), secret.normal, deviation)

    dp_optimizer.add_noise = add_secret_noise
