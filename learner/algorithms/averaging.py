"""Algorithms that average models or gradients: consensus, D-PSGD, AD-PSGD, DGD, gradient gossip."""

from __future__ import annotations

import torch
from torch import Tensor

from gossipd.messages import Message
from learner.algorithms.base import Algorithm, is_built_in
from learner.errors import LearnerError
from learner.job import settings as job
from learner.training.local_training import LocalTraining


class Consensus(Algorithm):
    """x ← Wx: all models converge to their average (DeGroot, "Reaching a consensus", JASA 1974).

    `algorithm.contraction` is a bound λ < 1 on the magnitude of W's second eigenvalue. If it is
    set, Chebyshev's iteration is used:

        x_{t+1} = ω_{t+1}(W x_t − x_{t−1}) + x_{t−1}
        ω_1 = 1, ω_2 = 1 / (1 − λ²/2), ω_{t+1} = 1 / (1 − λ²ω_t/4)

    That takes about √k rounds where plain averaging takes k, and needs a symmetric W that does not
    change (Golub & Varga, "Chebyshev semi-iterative methods", 1961; for gossip: Arioli & Scott
    2014; Scaman et al., ICML 2017, section 4.2).
    """

    takes_over = True

    def __init__(self, trainer: LocalTraining, settings: job.Job) -> None:
        super().__init__(trainer, settings)
        # The job's checks refuse this too, but not for a user's class that derives from this one.
        if settings.algorithm.contraction and settings.gossip.sends_changes:
            reason = "algorithm.contraction needs every round's whole message"
            raise LearnerError("job", Message(reason, 'set it to 0, or gossip.wire = "int8"'))
        if is_built_in(self):  # a user's class may do more in `local` and `mix`
            self.only_averages = not settings.algorithm.contraction
            self._trains = False

    def restart(self) -> None:
        """W changed: restart the acceleration, or departed peers would still influence the mean."""
        self.memory = {}

    def local(self, round: int) -> Tensor:
        return self._as_result()

    def mix(self, mixed: Tensor) -> None:
        contraction = self.settings.algorithm.contraction
        if not contraction:
            self.put_fragment(mixed)
            return
        before = self.memory.get("before")  # x_{t−1}; None in the first round and after `restart`
        omega = self.memory.get("omega")
        self.memory = {"before": self.x.clone()}
        if before is None:
            # With 2 here, the general formula gives ω_2 = 1 / (1 − λ²/2) in the next round.
            self.memory["omega"] = mixed.new_full((len(mixed), 1), 2.0)
            self.trainer.put(mixed)
            return
        assert omega is not None
        omega = 1 / (1 - contraction**2 * omega / 4)
        self.memory["omega"] = omega
        self.trainer.put(omega * (mixed - before) + before)


class DPSGD(Algorithm):
    """x ← W(x − ηg): local steps, then one mixing (Lian et al., NeurIPS 2017, Algorithm 1, in its
    adapt-then-combine form).

    The local steps use the job's optimizer (SGD with or without Nesterov momentum, Adam, AdamW),
    whose state is not exchanged. With several steps per round this is local SGD with gossip.

    With `algorithm.weighting` = quality, each model's mixing weight is scaled by exp(−its training
    loss in this round), so that better models count more. This does not preserve the mean of the
    models and favours peers with easy data: use it for homogeneous data only.
    """

    takes_over = True
    only_averages = True

    def __init__(self, trainer: LocalTraining, settings: job.Job) -> None:
        super().__init__(trainer, settings)
        if settings.algorithm.weighting == "quality":
            self.scalars = ("quality",)
            self.reweighs = True

    def local(self, round: int) -> Tensor:
        self._take_steps()
        weighs_by_quality = bool(self.scalars)
        if not weighs_by_quality:
            return self.take_fragment(round)
        quality = torch.exp(-self.trainer.losses_so_far())[:, None]
        return torch.cat([self.x, quality], dim=1)

    def weigh(self, weights: Tensor, scalars: Tensor) -> Tensor:
        scaled = weights * scalars[:, 0].clamp_min(1e-12)  # the quality; the sum must not be 0
        return scaled / scaled.sum(dim=1, keepdim=True)

    def mix(self, mixed: Tensor) -> None:
        # Cut off the quality, which may follow the model's values.
        self.put_fragment(self.models(mixed)[:, : self.fragments.values])


class ADPSGD(Algorithm):
    """D-PSGD without waiting for other peers (after Lian, Zhang, Zhang & Liu, "Asynchronous
    decentralized parallel stochastic gradient descent", ICML 2018, with one partner a round).

    After its local steps, peer i adds W_ij (x_j − x_i) for each neighbour j that has swapped models
    with it, and j adds the opposite. The exchange computes this, so `mix` only takes the result.
    """

    takes_over = True

    def local(self, round: int) -> Tensor:
        self._take_steps()
        return self._as_result()

    def mix(self, mixed: Tensor) -> None:
        self.trainer.put(mixed)


class DGD(Algorithm):
    """y = Wx, x ← y − ηg(y): the gradient is computed at the mixed model, as in NVFlare's DGD (the
    combine-then-adapt diffusion of Sayed, "Adaptation, Learning, and Optimization over Networks",
    2014, section 7.2)."""

    takes_over = True

    def local(self, round: int) -> Tensor:
        return self._as_result()

    def mix(self, mixed: Tensor) -> None:
        self.trainer.put(mixed)
        lr = self.trainer.lr
        gradients = self.trainer.gradients()  # may update averaged buffers in x
        self.trainer.put(self.x - lr * gradients)


class ClassicDGD(Algorithm):
    """x ← Wx − ηg(x) (Nedić & Ozdaglar, "Distributed subgradient methods for multi-agent
    optimization", IEEE TAC 2009, equation 3)."""

    takes_over = True

    def local(self, round: int) -> Tensor:
        lr = self.trainer.lr
        self.memory = {"step": lr * self.trainer.gradients()}
        return self._as_result()

    def mix(self, mixed: Tensor) -> None:
        self.trainer.put(mixed - self.memory["step"])


class GradientGossip(Algorithm):
    """x ← x − η·Wg: peers average their gradients by W, and the job's optimizer applies the result
    (as peers do in ByzFL).

    The models themselves are never mixed, so they drift apart unless the graph is nearly complete.
    """

    exchanged = ("gradient",)

    def local(self, round: int) -> Tensor:
        return self.trainer.mean_gradients(self.trainer.round_steps)

    def mix(self, mixed: Tensor) -> None:
        self.trainer.apply(mixed, self.trainer.round_steps)
