"""Adds differential privacy (DP-SGD) to a training script. It needs opacus.

    peer, model, optimizer, loader = attach(model, optimizer, loader)    # then train as usual

The job sets the clipping norm and the noise. The daemon counts the steps against its privacy budget
before they are taken (docs/protection/privacy.md).

Rules kept here:
- the random numbers are secret (`gossipd.secret_noise`);
- a record appears at most once in a step, so a private script must be a single process;
- the optimizer's real steps are counted, no matter when the script calls `peer.step`. Each step is
  checked before it is taken (`gossipd.script.hooks.private_steps`).
"""

from __future__ import annotations

import warnings
import weakref
from collections.abc import Iterator, Sequence
from typing import Any

import torch
from torch import nn
from torch.utils.data import DataLoader, Sampler

from gossipd.attaching import attach as attach_plain
from gossipd.peer import Peer
from gossipd.script.hooks.private_records import batches_per_pass, records_of
from gossipd.script.hooks.private_steps import PrivateSteps, PrivateTraining, UnusedBatches
from gossipd.script.hooks.step_hooks import weakly
from gossipd.script.protocol import Message, Refused
from gossipd.secret_noise import Secret, add_noise

CPU = torch.device("cpu")
NOT_PRIVATE = (
    "the network's job has no privacy, so this script would add noise for nothing; use"
    " gossipd.attach, or submit a job with privacy.mechanism"
)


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
