"""Two algorithms in which each peer sends one number with its model: push-sum and gossip learning.

In push-sum the extra number is the peer's *mass*, and the peer's real model is its mixed model
divided by its mixed mass.

This is needed on a directed graph. There the columns of the mixing matrix can sum to 1, which
preserves the sum over all peers, while its rows do not. Plain averaging is then biased, but the
ratio is not. If the initial masses are the peers' numbers of records, the ratio also weights the
peers by these numbers.
"""

from __future__ import annotations

import torch
from torch import Tensor

from learner.algorithms.base import Algorithm


class StochasticGradientPush(Algorithm):
    """x ← P(x − ηg(z)), w ← Pw, z = x / w, for column-stochastic P (Assran, Loizou, Ballas &
    Rabbat, "Stochastic Gradient Push", ICML 2019, Algorithm 1; push-sum: Kempe, Dobra & Gehrke,
    FOCS 2003).

    P is the mixing matrix, w the mass, and z the real model. `self.x` holds z; the formula's x
    exists only in the messages.

    The job's optimizer takes the local steps on z. With `algorithm.weighting` = samples, a peer's
    number of records is its initial mass and multiplies its updates. Then the peers minimise the
    average loss over all records instead of the average over peers.
    """

    scalars = ("mass",)

    def local(self, round: int) -> Tensor:
        before = self.x.clone()
        mass = self._mass()
        self._take_steps()
        # This is x − ηg(z) of the formula, because `before` is z = x / w.
        pushed = mass * before + self._peer_weights() * (self.x - before)
        return torch.cat([pushed, mass], dim=1)

    def mix(self, mixed: Tensor) -> None:
        pushed, mass = self.split(mixed)
        self.memory = {"mass": mass}
        self.trainer.put(pushed / mass)

    def models(self, messages: Tensor) -> Tensor:
        """Return the senders' real models, to measure how far they are apart."""
        pushed, mass = self.split(messages)
        return pushed / mass

    def _mass(self) -> Tensor:
        return self.memory.get("mass", self._peer_weights())

    def _peer_weights(self) -> Tensor:
        """The weight of each peer, float32 [n, 1]: 1 or its number of records."""
        if self.settings.algorithm.weighting == "equal":
            return self.x.new_ones(len(self.x), 1)
        return self.x.new_tensor(self.trainer.samples)[:, None]


class AgeMerging(Algorithm):
    """Gossip learning: average models weighted by age, the number of their training steps. The
    result gets the age of the oldest one (Ormándi, Hegedűs & Jelasity, "Gossip learning with linear
    models on fully distributed data", 2013, Algorithm 3; merging by age: Hegedűs, Danner &
    Jelasity, 2021).

    The mixing weights only select the neighbours. A peer that just joined has little influence.
    """

    takes_over = True
    scalars = ("age",)
    reweighs = True

    def local(self, round: int) -> Tensor:
        # Count the planned steps, so that all peers age alike in rounds by the clock too.
        steps = self.trainer.steps_left
        self._take_steps()
        age = self.memory.get("age", self.x.new_zeros(len(self.x), 1)) + steps
        self.memory = {"age": age}
        return torch.cat([self.x, age], dim=1)

    def weigh(self, weights: Tensor, scalars: Tensor) -> Tensor:
        """Weight by age, and store the highest age as the receiver's own. `weights` is
        [receivers, senders], and `scalars` has the ages, [senders, 1].
        """
        ages = (weights > 0) * scalars[:, 0]
        self.memory = {"age": ages.amax(dim=1, keepdim=True).to(self.x.device)}
        total = ages.sum(dim=1, keepdim=True)
        return torch.where(total > 0, ages / total.clamp(min=1), weights)

    def mix(self, mixed: Tensor) -> None:
        models, _ = self.split(mixed)
        self.trainer.put(models)
