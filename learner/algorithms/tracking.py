"""Gradient tracking: each peer mixes a tracker beside its model. The papers call it s or y.

Invariant: the sum of all trackers equals the sum of all gradients. It needs a doubly stochastic W
and a fixed set of peers. When a peer joins or leaves, all peers reset their trackers (`restart`).
Until all have done so, peers that have reset mix only with each other.
"""

from __future__ import annotations

import torch
from torch import Tensor

from learner.algorithms.base import Algorithm


class GradientTracking(Algorithm):
    """x⁺ = Wx − ηs, s⁺ = Ws + g(x⁺) − g, with s and g initially 0, as in NVFlare's GT (Di Lorenzo
    & Scutari, "NEXT", 2016; Qu & Li, "Harnessing smoothness to accelerate distributed
    optimization", IEEE TCNS 2018).

    `local` returns the message [x, s] before the exchange, and `mix` gets [Wx, Ws] after it.
    """

    exchanged = ("model", "tracker")  # the vectors in a message

    def local(self, round: int) -> Tensor:
        self.memory.setdefault("tracker", self.zeros())
        self.memory.setdefault("gradient", self.zeros())
        return torch.cat([self.x, self.memory["tracker"]], dim=1)

    def mix(self, mixed: Tensor) -> None:
        models, trackers = self.split(mixed)
        self.trainer.put(models - self.trainer.lr * self.direction())  # replaces x by x⁺
        gradients = self.trainer.gradients()  # g(x⁺), on the next batch
        self.memory = {
            **self.memory,
            "tracker": trackers + gradients - self.memory["gradient"],
            "gradient": gradients,
        }

    def direction(self) -> Tensor:
        """The vector that a step multiplies by η and subtracts, float32 [n, d]."""
        return self.memory["tracker"]


class GTAdam(GradientTracking):
    """Gradient tracking whose steps are Adam's on the tracker: m = β₁m + (1−β₁)s,
    v = min(β₂v + (1−β₂)s², G), x⁺ = Wx − ηm/√(v+ε), s⁺ = Ws + g(x⁺) − g, without bias correction
    (Carnevale, Farina, Notarnicola & Notarstefano, "GTAdam", IEEE TCNS 2023, Algorithm 1).
    Here m and v are Adam's moments, `mean` and `square`, and G is the setting `cap`."""

    def direction(self) -> Tensor:
        options = self.settings.algorithm
        tracker = self.memory["tracker"]
        beta1 = options.beta1
        beta2 = options.beta2
        mean = self.memory.get("mean", self.zeros())
        square = self.memory.get("square", self.zeros())
        mean = beta1 * mean + (1 - beta1) * tracker
        square = (beta2 * square + (1 - beta2) * tracker.square()).clamp(max=options.cap)
        self.memory = {**self.memory, "mean": mean, "square": square}
        return mean / (square + options.epsilon).sqrt()

    def restart(self) -> None:
        """Keep Adam's moments, which are no part of the invariant, and reset the rest."""
        kept = ("mean", "square")
        self.memory = {name: self.memory[name] for name in kept if name in self.memory}


class AdaptThenCombine(Algorithm):
    """x ← W(x − ηy), y ← Wy + g(x⁺) − g, y_0 = g_0: gradient tracking that also mixes the step (the
    ATC form of Nedić, Olshevsky, Shi & Uribe, "Geometrically convergent distributed optimization
    with uncoordinated step-sizes", ACC 2017)."""

    exchanged = ("model", "tracker")

    def local(self, round: int) -> Tensor:
        if "tracker" not in self.memory:
            gradients = self.trainer.gradients()
            self.memory = {"tracker": gradients, "gradient": gradients.clone()}
        tracker = self.memory["tracker"]
        return torch.cat([self.x - self.trainer.lr * tracker, tracker], dim=1)

    def mix(self, mixed: Tensor) -> None:
        models, trackers = self.split(mixed)
        self.trainer.put(models)
        gradients = self.trainer.gradients()
        self.memory = {
            "tracker": trackers + gradients - self.memory["gradient"],
            "gradient": gradients,
        }


class GTNSGDm(Algorithm):
    """Normalised gradient tracking with momentum: v = βv + (1−β)g, y = W(y + v − v_prev),
    x = W(x − ηy/‖y‖) (Yu, Jakovetić & Kar, "Decentralized nonconvex optimization under heavy-tailed
    noise: normalization and optimal convergence", 2025, Algorithm 1).

    The second mixing needs the result of the first, so one step takes two rounds: odd rounds mix
    the trackers, even rounds the models. β is optimizer.momentum.
    """

    exchanged = ("tracker or model",)

    def local(self, round: int) -> Tensor:
        tracker = self.memory.get("tracker", self.zeros())
        if round % 2:
            return self._track(tracker)
        norms = torch.linalg.vector_norm(tracker, dim=1, keepdim=True)
        step = tracker / norms.clamp_min(torch.finfo(torch.float32).tiny)
        # "turn" tells `mix` what this round has sent: 0 for the model, and 1 for the tracker.
        self.memory = {**self.memory, "turn": norms.new_zeros(len(norms), 1)}
        sent: Tensor = self.x - self.trainer.lr * step
        return sent

    def mix(self, mixed: Tensor) -> None:
        if bool(self.memory["turn"][0]):
            self.memory = {**self.memory, "tracker": mixed}
        else:
            self.trainer.put(mixed)

    def models(self, messages: Tensor) -> Tensor:
        """Return the vectors for the consensus distance. In odd rounds these are the trackers,
        because no models are sent.
        """
        return messages

    def _track(self, tracker: Tensor) -> Tensor:
        """Update the momentum v, and return the tracker to send, y + v − v_prev."""
        beta = self.settings.optimizer.momentum
        before = self.memory.get("momentum", self.zeros())
        momentum = beta * before + (1 - beta) * self.trainer.gradients()
        # Store the new tracker now, so that the invariant holds even if this round is not mixed.
        tracker = tracker + momentum - before
        turn = momentum.new_ones(len(momentum), 1)
        self.memory = {"tracker": tracker, "momentum": momentum, "turn": turn}
        return tracker.clone()
