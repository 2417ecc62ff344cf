"""The optimizer classes, the learning rate schedule and the L2 penalty of the built-in trainer.

The penalty is a Gaussian prior on the weights, so it matters less the more training records there
are. Its rules:
- it is divided by the number of training records of all peers. So the peers together minimise the
  same objective as one peer with all records;
- the bias of the last layer is not penalized. Otherwise the predicted probability of a rare event
  would be pulled towards one half;
- it is multiplied by the *loss ratio*: the model's loss divided by the constant answer's loss. So
  noisy targets get a strong penalty and clear targets a weak penalty, as in ridge regression, where
  the best penalty is proportional to the variance of the noise;
- a private job does not use the loss ratio, because no privacy noise protects its losses.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

import torch
from torch import Tensor

from gossipd.inputs import site_intercepts
from learner.job.settings import Job, Optimizer
from learner.model.vector import Layout
from learner.training.torch_internals import plain

# torch's optimizers, without the wrappers that import its compiler and so slow down the start.
SGD = plain(torch.optim.SGD)
Adam = plain(torch.optim.Adam)
AdamW = plain(torch.optim.AdamW)

MIN_LOSS_RATIO = 0.02
MAX_LOSS_RATIO = 2.0
# A lower bound for the constant answer's loss. At a site with hardly any events, the constant
# answer is nearly perfect. The loss ratio would then be large, although the targets are not noisy.
MIN_CONSTANT_LOSS = 0.1
# The maximum of penalty times learning rate. With momentum, steps would diverge from about 1.4 on.
MAX_PENALTY_TIMES_LR = 0.25
MAX_RECORDS = 50_000  # the constant answer's loss is estimated from at most this many records


def rate(settings: Optimizer, step: int, total: int) -> float:
    """The learning rate of optimizer step `step` (from 0) of `total`.

    In a warm-up of w steps the rate is lr · (step + 1) / w. Over the remaining steps `cosine`
    decays to 0 like torch.optim.lr_scheduler.CosineAnnealingLR (Loshchilov & Hutter, ICLR 2017,
    equation 5 without restarts), `linear` decays linearly to 0 (LinearLR), and `step` multiplies by
    `decay` every `decay_steps` (StepLR).
    """
    warmup = settings.warmup_steps
    if step < warmup:
        return settings.lr * (step + 1) / warmup
    at = step - warmup
    length = max(1, total - warmup)
    return settings.lr * _schedule_factor(settings, at, min(1.0, at / length))


def _schedule_factor(settings: Optimizer, at: int, done: float) -> float:
    """Return the factor of the learning rate `at` steps after the warm-up. `done` is the fraction
    of the schedule that has passed.
    """
    if settings.schedule == "cosine":
        return (1 + math.cos(math.pi * done)) / 2
    if settings.schedule == "linear":
        return 1 - done
    if settings.schedule == "step":
        return float(settings.decay ** (at // settings.decay_steps))
    return 1.0


def _penalty_factors(job: Job, layout: Layout, device: torch.device) -> Tensor:
    """Return the factor of the penalty for each value of a model, float32 [d]."""
    # Frozen parameters and buffers, which end the vector, get 0.
    unfrozen_values = layout.trained - layout.fixed
    factors = (torch.arange(layout.dimension, device=device) < unfrozen_values).float()
    # Each tensor of the model, with a view of its factors.
    views = list(zip(layout.entries, layout.parts(factors), strict=True))
    trained_biases = [view for entry, view in views if entry.name.endswith("bias") and view.any()]
    if trained_biases:  # the last layer's bias
        trained_biases[-1].zero_()
    # When a base is fine-tuned whole, penalize only the new head. The penalty would pull the
    # pretrained weights towards 0.
    if job.model.base and job.model.trained == "all":
        for entry, view in views:
            if not entry.name.startswith("head."):
                view.zero_()
    for entry, view in views:
        if job.model.site_intercepts and entry.name.endswith(site_intercepts.TENSOR):
            # The sites' event rates can differ widely. So cap the penalty on each site's intercept
            # at 1, which is a standard normal prior.
            view.fill_(min(1.0, 1 / job.optimizer.penalty))
    return factors


class Penalty:
    """Adds the gradient of the L2 penalty to the gradients of n models, one model for each peer."""

    def __init__(
        self,
        job: Job,
        layout: Layout,
        targets: Sequence[Tensor],
        outputs: int,
        device: torch.device,
    ) -> None:
        """`targets` has each peer's training targets. `outputs` is the number of model outputs."""
        self._job = job
        self._targets = targets
        self._outputs = outputs
        # For each batch size: the constant answer's loss at each peer, float32 [n].
        self._constant_losses: dict[int, Tensor] = {}
        self._penalty_factors = _penalty_factors(job, layout, device)

    def added(
        self,
        gradients: Tensor,
        x: Tensor,
        losses: Tensor,
        records: Sequence[int],
        batch: int,
        *,
        lr_factor: float = 1.0,
    ) -> Tensor:
        """Return `gradients` plus the gradient of the penalty, float32 [n, d].

        - `losses`: each model's loss on its current batch, [n].
        - `records`: for each model, the number of training records of all peers.
        - `batch`: the batch size.
        - `lr_factor`: how the job scales its learning rate with the number of peers.
        """
        optimizer = self._job.optimizer
        max_strength = MAX_PENALTY_TIMES_LR / (optimizer.lr * lr_factor or 1.0)
        strength = x.new_tensor([min(max_strength, optimizer.penalty / count) for count in records])
        if not self._job.privacy.active:
            if batch not in self._constant_losses:
                peer_losses = [self._constant_loss(y, batch) for y in self._targets]
                self._constant_losses[batch] = x.new_tensor(peer_losses)
            strength *= (losses / self._constant_losses[batch]).clamp(
                MIN_LOSS_RATIO, MAX_LOSS_RATIO
            )
        return torch.addcmul(gradients, x * self._penalty_factors, strength[:, None])

    def _constant_loss(self, y: Tensor, batch: int) -> float:
        """Estimate the constant answer's mean loss on one peer's targets `y`."""
        task = self._job.data.task
        order = torch.randperm(len(y), generator=torch.Generator().manual_seed(0))
        y = y[order[:MAX_RECORDS]]
        answer = task.constant(y, self._outputs)
        # Most losses are computed for each record by itself (`has_own_losses`). Cox's loss compares
        # the records within a batch, so it needs batches as large as in training.
        batches = [y] if task.has_own_losses else torch.split(y, batch)
        total = sum(
            len(targets) * float(task.loss(answer.expand(len(targets), -1), targets))
            for targets in batches
        )
        return max(MIN_CONSTANT_LOSS, total / len(y))
