"""Computes differentially private gradients, as in DP-SGD (`privacy.mechanism = "records"`).

Rules kept here:
- each step clips every record's gradient and adds noise, before any other code sees the gradient.
  So momentum, averaging, compression and robust rules only process what is already private;
- nothing that a layer computes from several records, such as the statistics of BatchNorm, may get
  into the model.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

import torch
from torch import Tensor, nn

from gossipd.secret_noise import add_noise
from learner.data.disk.readers import Inputs
from learner.errors import LearnerError
from learner.job.settings import Job
from learner.model.trained_part import OVER_BATCH, still_layers
from learner.model.vector import Layout
from learner.privacy.randomness import Randomness
from learner.training.evaluation import Evaluation
from learner.training.gradients import Computation


class PrivateGradients:
    """Wraps a `Computation`, which computes the gradients and evaluations of n peers' models. Only
    its gradients are made private; the other methods are passed through.
    """

    def __init__(
        self,
        compute: Computation,
        layout: Layout,
        random: Randomness,
        job: Job,
        frozen: Tensor | None = None,
    ) -> None:
        """`frozen`, bool [d], is true for the model's values that are not trained."""
        self._compute = compute
        self._random = random
        self._job = job
        self.trained = layout.trained - layout.fixed  # the number of values that get noise
        # Their indices. If the job freezes weights, these follow all the others, so a slice is
        # enough. Otherwise the model's own code may have frozen weights anywhere.
        self._noised: slice | Tensor = slice(0, self.trained)
        if frozen is not None and not layout.fixed:
            self._noised = (~frozen[: layout.trained]).nonzero().flatten()
            self.trained = len(self._noised)
        self._noise: Tensor | None = None  # each peer's noise multiplier σ, float64 [n, 1]

    def use_noise(self, noise: Sequence[float], x: Tensor) -> None:
        """Set each peer's noise multiplier σ, before the first gradient. x has the models, [n, d].

        Raises LearnerError (job) if the noise would hide Byzantine peers from a robust rule. The
        noise of one step moves two honest models apart by lr·σ·clip·√(2d) / batch size. If that
        exceeds twice the model's norm, the rule cannot tell honest models from Byzantine ones. This
        limit was measured with two Byzantine peers among six neighbours.
        """
        self._noise = torch.tensor(noise, dtype=torch.float64)[:, None]
        if not self._job.robust.active:
            return
        private = self._job.privacy
        batch_size = self._job.training.batch_size
        noise_per_weight = self._job.optimizer.lr * max(noise) * private.clip / batch_size
        distance = noise_per_weight * math.sqrt(2 * self.trained)
        norm = float(x[0].norm())
        if distance > 2 * norm:
            raise LearnerError(
                "job", f"the noise of private training hides liars: a step moves models by"
                f" {distance:.2g}, and {self._job.robust.rule} finds liars up to {2 * norm:.2g}."
                " Use a smaller optimizer.lr, a larger training.batch_size, or train fewer weights"
                ' (model.trained = "head")',
            )  # fmt: skip

    def gradients_and_losses(self, x: Tensor, batches: Sequence[Tensor]) -> tuple[Tensor, Tensor]:
        """Return the private gradients of the models x on their batches, and their losses."""
        assert self._noise is not None, "no noise was chosen"
        clip = self._job.privacy.clip
        sums, losses = self._compute.clipped_sums(x, batches, clip)
        # Divide by the expected batch size: the actual size would reveal how many records it had.
        share = 1 / self._job.training.batch_size
        noised = sums[:, self._noised]
        # In place: noised ← share · (noised + clip · σ · standard normal noise).
        add_noise(noised, self._random.normal, clip * share * self._noise, share=share)
        if isinstance(self._noised, Tensor):  # then `noised` is a copy
            sums[:, self._noised] = noised
        return sums, losses

    def clipped_sums(
        self, x: Tensor, batches: Sequence[Tensor], clip: float
    ) -> tuple[Tensor, Tensor]:
        return self._compute.clipped_sums(x, batches, clip)

    def module(self, x: Tensor) -> nn.Module:
        return self._compute.module(x)

    def evaluate(
        self, x: Tensor, inputs: Inputs, labels: Tensor, *, keeps: bool = False
    ) -> list[Evaluation]:
        return self._compute.evaluate(x, inputs, labels, keeps=keeps)

    def state(self) -> dict[str, Tensor]:
        return self._compute.state()

    def restore(self, state: dict[str, Tensor]) -> None:
        self._compute.restore(state)


def check_layers(model: nn.Module) -> None:
    """Raise LearnerError (model) for a layer that computes with several records at once."""
    # OVER_BATCH has layers such as BatchNorm. Frozen ones are safe: they use stored statistics.
    still = still_layers(model)
    for name, layer in model.named_modules():
        if isinstance(layer, OVER_BATCH) and layer not in still:
            raise LearnerError(
                "model", f"{name} ({type(layer).__name__}) computes with all records of a batch, so"
                " that no single one can be protected: use GroupNorm, or train only a part of the"
                ' model (model.trained = "head" or "adapters")',
            )  # fmt: skip
