"""Algorithms with an outer optimizer, for slow lines: many local steps per exchange.

The inner steps are a round's `local_steps` with the job's optimizer (SGD, Adam, AdamW). The outer
optimizer takes one step per round along their update, with `algorithm.outer_lr` and
`algorithm.outer_momentum`.
"""

from __future__ import annotations

import torch
from torch import Tensor

from learner.algorithms.base import Algorithm, Memory


class GossipNesterov(Algorithm):
    """DiLoCo's outer Nesterov step (Douillard et al. 2023, Algorithm 1), with gossip in place of
    the average over all peers.

    With x' for the model after the local steps, μ for outer_momentum and ν for outer_lr, a round
    is:

        Δ = x − x'               the outer gradient
        m ← μm + Δ               this peer's momentum
        x ← W(x − ν(Δ + μm))     a Nesterov step, and then the average with the neighbours
    """

    takes_over = True

    def local(self, round: int) -> Tensor:
        options = self.settings.algorithm
        before = self.x.clone()
        self._take_steps()
        outer_gradient = before - self.x
        momentum = self.memory.get("momentum", self.zeros())
        momentum = options.outer_momentum * momentum + outer_gradient
        self.memory = {"momentum": momentum}
        sent = before - options.outer_lr * (outer_gradient + options.outer_momentum * momentum)
        return self.with_own_buffers(sent)  # buffers take no outer step

    def mix(self, mixed: Tensor) -> None:
        self.trainer.put(mixed)

    def share_momentum(self, before: Tensor, memory: Memory) -> None:
        """Replace this peer's momentum by the mean momentum of all members.

        This is called after each round with secure aggregation, where a momentum of the peer's own
        could reveal its updates (`learner.exchange.sums.exchange.HasOwnMomentum`). `before` is the
        model and `memory` is the algorithm's state, both from the start of the round.

        Nothing is sent for this, because the mean momentum follows from the move of the model. Let
        m be the mean momentum before the round, m' the one after it, and Δ the mean outer gradient.
        Then before − x = ν(Δ + μm') and m' = μm + Δ. Eliminating Δ gives:

            m' = ((before − x) / ν + μm) / (1 + μ)

        A peer that joins late starts with m = 0, which is wrong. But each round multiplies this
        error by μ / (1 + μ), so the error soon vanishes.
        """
        options = self.settings.algorithm
        if not options.outer_lr:  # then the momentum has no effect on any update
            return
        momentum = (before.to(self.x.device) - self.x).div_(options.outer_lr)
        if "momentum" in memory:
            momentum.add_(memory["momentum"], alpha=options.outer_momentum)
        self.memory = {"momentum": momentum.div_(1 + options.outer_momentum)}


class NoLoCo(Algorithm):
    """NoLoCo (Kolehmainen, Blagoev, Donaghy, Ersoy & Nies, 2025, equations 2-3). In the paper, W
    averages random pairs, which is the topology random-matching.

    With x' for the model after the local steps, a round is:

        Δ = x' − x                     the total update of the local steps
        δ ← αδ + β·WΔ − γ(x − Wx)      the outer step; its last part pulls x towards the neighbours
        x ← x + δ

    α is outer_momentum (0.5 in the authors' code), β is outer_lr, and γ is outer_pull (both 0.7
    there).
    """

    exchanged = ("model", "update")  # x and Δ

    def local(self, round: int) -> Tensor:
        before = self.x.clone()
        self._take_steps()
        self.memory = {**self.memory, "before": before}
        return torch.cat([before, self.x - before], dim=1)

    def mix(self, mixed: Tensor) -> None:
        options = self.settings.algorithm
        before = self.memory["before"]
        mean_model, mean_update = self.split(mixed)  # Wx and WΔ
        outer_step = options.outer_momentum * self.memory.get("outer", self.zeros())
        outer_step = (
            outer_step + options.outer_lr * mean_update - options.outer_pull * (before - mean_model)
        )
        self.memory = {"outer": outer_step}
        # The parameters become x + δ. The averaged buffers, which follow them, become the mean of
        # the peers' buffers after the local steps, Wx + WΔ.
        after = before + outer_step
        parameter_count = self.trainer.layout.trained
        self.trainer.put(
            torch.cat(
                [after[:, :parameter_count], (mean_model + mean_update)[:, parameter_count:]], dim=1
            )
        )
