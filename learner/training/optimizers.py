"""The optimizers of a job, the learning rate of a step, and the L2 penalty.

Rules kept for the penalty (`optimizer.penalty`), a prior on the weights that more records outweigh:
- it is divided by the training records of all sites, so the sites together minimise what one site
  with all records would;
- the last bias has none, or the risk of a rare event would move towards one half;
- it is multiplied by the model's loss relative to that of the constant answer. So noisy
  targets get a strong penalty and clear ones a weak one, as in ridge regression, where the best
  penalty is proportional to the variance of the noise. A private job does without this factor,
  because its losses have no noise.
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

SGD = plain(torch.optim.SGD)
Adam = plain(torch.optim.Adam)
AdamW = plain(torch.optim.AdamW)

MIN_SHARE = 0.02
MAX_SHARE = 2.0
# At a site with hardly any events the constant answer is nearly perfect. That is no sign of noise.
MIN_CONSTANT_LOSS = 0.1
# The maximum of penalty times learning rate. With momentum, steps would diverge from about 1.4 on.
MAX_PULL = 0.25
MAX_RECORDS = 50_000  # from which the constant answer's loss is estimated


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
    if settings.schedule == "cosine":
        return (1 + math.cos(math.pi * done)) / 2
    if settings.schedule == "linear":
        return 1 - done
    if settings.schedule == "step":
        return float(settings.decay ** (at // settings.decay_steps))
    return 1.0


class Penalty:
    """The penalty of n models."""

    def __init__(
        self,
        job: Job,
        layout: Layout,
        targets: Sequence[Tensor],
        outputs: int,
        device: torch.device,
    ) -> None:
        """`targets`: the y of each peer's training records. The model has so many `outputs`."""
        self._job = job
        self._targets = targets
        self._outputs = outputs
        self._constant_losses: dict[int, Tensor] = {}  # float32 [n], by the size of a batch
        trained = layout.trained - layout.fixed
        self._applies = (torch.arange(layout.dimension, device=device) < trained).float()
        parts = zip(layout.entries, layout.parts(self._applies), strict=True)
        if biases := [part for entry, part in parts if entry.name.endswith("bias") and part.any()]:
            biases[-1].zero_()
        if job.model.base and job.model.trained == "all":  # it would pull pretrained weights to 0
            for entry, part in zip(layout.entries, layout.parts(self._applies), strict=True):
                part.mul_(entry.name.startswith("head."))
        for entry, part in zip(layout.entries, layout.parts(self._applies), strict=True):
            if job.model.site_intercepts and entry.name.endswith(site_intercepts.TENSOR):
                # At most a standard normal prior: base rates differ more than a weight may.
                part.fill_(min(1.0, 1 / job.optimizer.penalty))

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
        """Return `gradients` plus the penalty's gradient, for the models x, float32 [n, d]. They
        have these `losses` [n] on batches of the size `batch`. `records` has the records of all
        sites, for each model. For `lr_factor`, see `Optimizer.factor`."""
        optimizer = self._job.optimizer
        most = MAX_PULL / (optimizer.lr * lr_factor or 1.0)
        strength = x.new_tensor([min(most, optimizer.penalty / count) for count in records])
        if not self._job.privacy.active:
            if batch not in self._constant_losses:
                peer_losses = [self._constant_loss(y, batch) for y in self._targets]
                self._constant_losses[batch] = x.new_tensor(peer_losses)
            strength *= (losses / self._constant_losses[batch]).clamp(MIN_SHARE, MAX_SHARE)
        return torch.addcmul(gradients, x * self._applies, strength[:, None])

    def _constant_loss(self, y: Tensor, batch: int) -> float:
        """The loss of the constant answer on a site's targets. Cox's depends on the batch."""
        task = self._job.data.task
        order = torch.randperm(len(y), generator=torch.Generator().manual_seed(0))
        y = y[order[:MAX_RECORDS]]
        answer = task.constant(y, self._outputs)
        batches = [y] if task.has_own_losses else torch.split(y, batch)
        total = sum(
            len(targets) * float(task.loss(answer.expand(len(targets), -1), targets))
            for targets in batches
        )
        return max(MIN_CONSTANT_LOSS, total / len(y))
