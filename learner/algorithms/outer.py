"""Algorithms with an outer optimizer, for slow links: many local steps per exchange.

The inner steps are a round's `local_steps` with the job's optimizer (SGD, Adam, AdamW). The outer
optimizer takes one step per round along their total update, with `algorithm.outer_lr` and
`algorithm.outer_momentum`.

In the formulas, x is the model and W is the mixing matrix: Wx is each peer's weighted average with
its neighbours. In each round, `local` returns a peer's message, and `mix` gets W @ messages
(`learner.algorithms.base`).
"""

from __future__ import annotations

import torch
from torch import Tensor

from learner.algorithms.base import Algorithm, Memory


class GossipNesterov(Algorithm):
    """Δ = x − x', m ← μm + Δ, x ← W(x − ν(Δ + μm)), where x' is x after the local steps: DiLoCo's
    outer Nesterov step (Douillard et al. 2023, Algorithm 1), with gossip in place of the average.

    μ is outer_momentum, and ν is outer_lr.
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
        return self.with_own_buffers(sent)

    def mix(self, mixed: Tensor) -> None:
        self.trainer.put(mixed)

    def share_momentum(self, before: Tensor, memory: Memory) -> None:
        """With secure aggregation, replace this peer's momentum by the group's mean momentum m̄'
        (`learner.sums.exchange.HasOwnMomentum`). `before` and `memory` are from before the round.

        The model has moved by the mean step ν(Δ̄ + μm̄'), where m̄' = μm̄ + Δ̄. This method solves
        these equations for m̄'. If a peer joins with m = 0, each round multiplies its error by μ/(1
        + μ).
        """
        options = self.settings.algorithm
        if not options.outer_lr:  # then the momentum has no effect on any update
            return
        momentum = (before.to(self.x.device) - self.x).div_(options.outer_lr)
        if "momentum" in memory:
            momentum.add_(memory["momentum"], alpha=options.outer_momentum)
        self.memory = {"momentum": momentum.div_(1 + options.outer_momentum)}


class NoLoCo(Algorithm):
    """δ ← αδ + β·WΔ − γ(x − Wx), x ← x + δ, where Δ = x' − x is the total update of the local steps
    (Kolehmainen, Blagoev, Donaghy, Ersoy & Nies, "NoLoCo", 2025, equations 2-3, for which W
    averages random pairs: topology random-matching).

    α is outer_momentum (0.5 in the authors' code), β outer_lr, γ outer_pull (both 0.7 there).
    """

    exchanged = ("model", "update")

    def local(self, round: int) -> Tensor:
        before = self.x.clone()
        self._take_steps()
        self.memory = {**self.memory, "before": before}
        return torch.cat([before, self.x - before], dim=1)

    def mix(self, mixed: Tensor) -> None:
        options = self.settings.algorithm
        before = self.memory["before"]
        models, updates = self.split(mixed)
        outer = options.outer_momentum * self.memory.get("outer", self.zeros())
        outer = outer + options.outer_lr * updates - options.outer_pull * (before - models)
        self.memory = {"outer": outer}
        # Averaged buffers become the mean of the peers' buffers after the local steps: Wx + WΔ.
        after = before + outer
        trained = self.trainer.layout.trained
        self.trainer.put(torch.cat([after[:, :trained], (models + updates)[:, trained:]], dim=1))
