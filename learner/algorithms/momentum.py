"""Three algorithms for non-IID data: quasi-global momentum, D² and exact diffusion.

Each uses the change of the mixed model to reduce a peer's bias towards its own data. In the
formulas, x is the model, g its gradient, η the learning rate, and W the mixing matrix: Wx is each
peer's weighted average with its neighbours. `learner.algorithms.base` explains `local` and `mix`.
With *fragments*, each round exchanges only one of F parts of the model.

The memory of `QGDSGDm` has these entries:
- "momentum": m;
- "local": m̂;
- "before": the model after its last exchange;
- "moved": the sum of η since that exchange, for each fragment;
- "ahead.…": the results of steps that were taken during an exchange.
"""

from __future__ import annotations

import torch
from torch import Tensor

from learner.algorithms.base import Algorithm, Memory, mixing_device
from learner.model.fragments import replaced, take


class QGDSGDm(Algorithm):
    """m̂ = βm + g, x⁺ = W(x − η(g + βm̂)), m ← (1−μ)m + μ(x − x⁺)/η (Lin, Karimireddy, Stich &
    Jaggi, "Quasi-Global Momentum", ICML 2021, Algorithm 1, Nesterov's form).

    The momentum follows the change of the mixed model instead of the local gradients, so it is not
    biased towards the local data. With h local steps per round, m̂ is carried from step to step, and
    (x − x⁺) / (ηh) is the average step. β is optimizer.momentum, μ algorithm.mu.

    With fragments, all of this counts from a fragment's last exchange to its next one: m̂ and the
    sum of η go on in between. Divided by the steps of one round, the change that F rounds of local
    steps cause at an exchange would be F times too large, and models diverge.

    With `training.delay`, a round's first steps are taken before its m is known, with the old one.
    Steps are linear in m, so x and m̂ are corrected when it is known. Then only the gradients of
    these steps are those of the unmixed model.

    Only m̂ (`local`) is on the models' device, during the steps; the rest is on the `mixing_device`.
    """

    takes_over = True
    only_averages = True

    def local(self, round: int) -> Tensor:
        device = mixing_device(self)
        momentum = self.memory["momentum"] if self.memory else self.zeros().to(device)
        ahead = self._pop_ahead()
        if "moved" not in self.memory:  # otherwise some fragments still wait for their exchange
            moved = momentum.new_zeros(len(self.x), self.fragments.count)
            before = self.x.to(device, copy=True)
            if ahead:
                before -= ahead["ahead.change"]
            self.memory = {"momentum": momentum, "before": before, "moved": moved}
        if ahead:
            self._correct(ahead)
        for _ in range(self.trainer.steps_left) if self.clock is None else self.clock.steps():
            self._step()
        if self.clock is not None:
            self.clock.normalise(momentum)
            moved = momentum.new_full((len(self.x), 1), self.clock.counted * self.trainer.lr)
            self.memory |= {"moved": moved}
        return self.take_fragment(round)

    def _step(self) -> float:
        """One local step. Returns its η."""
        beta = self.settings.optimizer.momentum
        lr = self.trainer.lr
        gradients = self.trainer.gradients(batches=1)
        local = self.memory.get("local", self.memory["momentum"]).to(gradients.device)
        local = (beta * local).add_(gradients)
        self.memory |= {"local": local, "moved": self.memory["moved"] + lr}  # frees the old m̂
        step = gradients.add_(beta * local).mul_(lr)
        self.trainer.put(self.with_own_buffers(torch.sub(self.x, step, out=step)))
        return lr

    def steps_ahead(self, steps: int) -> None:
        """Take the first steps of the next round with the old momentum, and keep what `_correct`
        needs.
        """
        beta = self.settings.optimizer.momentum
        device = mixing_device(self)
        memory = {name: kept.to(device) for name, kept in self.memory.items()}
        sent = self.x.to(device, copy=True)
        start = memory["momentum" if self.fragments.count == 1 else "local"]
        # A checkpoint must not have a tensor twice.
        self.memory = {**memory, "local": start.clone()}
        lr_sum = 0.0
        factor_in_local = 1.0  # the factor of `start` in m̂
        factor_in_x = 0.0  # the factor of `start` in x
        for _ in range(steps):
            lr = self._step()
            lr_sum = lr_sum + lr
            factor_in_local = factor_in_local * beta
            factor_in_x -= lr * beta * factor_in_local
        self.memory = memory | {
            "ahead.start": start.clone(),
            "ahead.local": self.memory["local"].to(device),
            "ahead.change": self.x.to(device) - sent,
            "ahead.factors": sent.new_tensor([lr_sum, factor_in_local, factor_in_x]).repeat(
                len(sent), 1
            ),
        }

    def _pop_ahead(self) -> Memory:
        """Remove the entries that `steps_ahead` has written from the memory, and return them."""
        ahead = {key: kept for key, kept in self.memory.items() if key.startswith("ahead.")}
        self.memory = {key: kept for key, kept in self.memory.items() if key not in ahead}
        return ahead

    def _correct(self, ahead: Memory) -> None:
        """Go on as if the steps `ahead` had begun with the momentum that is known now."""
        lr_sum, factor_in_local, factor_in_x = torch.split(ahead["ahead.factors"], 1, dim=1)
        known = self.memory.get("local", self.memory["momentum"])
        error = known.to(factor_in_x.device) - ahead["ahead.start"]
        self.trainer.put(
            self.with_own_buffers((factor_in_x * error).to(self.x.device).add_(self.x))
        )
        local = ahead["ahead.local"] + factor_in_local * error
        self.memory |= {"local": local, "moved": self.memory["moved"] + lr_sum}

    def mix(self, mixed: Tensor) -> None:
        ahead = self._pop_ahead()
        self._mix(mixed)
        self.memory |= ahead

    def _mix(self, mixed: Tensor) -> None:
        mu = self.settings.algorithm.mu
        memory = self.memory
        ranges = self.exchanged_ranges
        self.put_fragment(mixed)
        if self.fragments.personal:  # personal layers have a momentum as well
            mixed = self.x.to(mixed.device)
            ranges = (slice(0, self.dimension),)
        fragment_index = (self._round - 1) % self.fragments.count
        momentum = take(memory["momentum"], ranges)
        lr_sum = float(memory["moved"][0, fragment_index])
        if lr_sum:
            momentum = (1 - mu) * momentum + mu * (take(memory["before"], ranges) - mixed) / lr_sum
        if self.fragments.count == 1:
            if momentum.shape != memory["momentum"].shape:
                momentum = replaced(memory["momentum"], ranges, momentum)
            self.memory = {"momentum": momentum}
            return
        moved = memory["moved"].clone()
        moved[:, fragment_index] = 0
        local = memory.get("local", memory["momentum"]).to(mixed.device)
        self.memory = {
            "momentum": replaced(memory["momentum"], ranges, momentum),
            "local": replaced(local, ranges, momentum),
            "before": replaced(memory["before"], ranges, mixed),
            "moved": moved,
        }


class DSquared(Algorithm):
    """x_{t+1} = W(2x_t − x_{t−1} − η(g_t − g_{t−1})), the first step x_1 = W(x_0 − ηg_0) (Tang,
    Lian, Yan, Zhang & Liu, "D²: Decentralized training over decentralized data", ICML 2018,
    Algorithm 1).

    It removes the effect of the variance between the peers' data, and needs λ_n(W) > −1/3
    (Assumption 1). Therefore it mixes with (W + I) / 2, which fulfils this for every symmetric W.
    """

    def local(self, round: int) -> Tensor:
        lr = self.trainer.lr
        x = self.x.clone()
        step = lr * self.trainer.gradients()
        sent = x - step
        if "before" in self.memory:
            sent = sent + x - self.memory["before"] + self.memory["step"]
        sent = self.with_own_buffers(sent)
        # `before` and `step` change only in `mix`, so that `local` can be repeated after a failure.
        self.memory = {**self.memory, "now": x, "now_step": step, "sent": sent}
        return sent.clone()

    def mix(self, mixed: Tensor) -> None:
        self.trainer.put((mixed + self.memory["sent"]) / 2)
        self.memory = {"before": self.memory["now"], "step": self.memory["now_step"]}


class ExactDiffusion(Algorithm):
    """x⁺ = W(x + u + c), c⁺ = x⁺ − x − u, where u is the change by the local steps: D² with a local
    optimizer, as in the comparison of Vogels et al., "RelaySum for decentralized deep learning on
    heterogeneous data", NeurIPS 2021.

    c is what the exchange adds to a peer's own steps. It keeps the model from moving to the local
    data, and its sum over all peers is 0. W is (W + I) / 2, as in D².
    """

    def local(self, round: int) -> Tensor:
        self._take_steps()
        sent = self.with_own_buffers(self.x + self.memory.get("correction", self.zeros()))
        self.memory = {**self.memory, "stepped": self.x.clone(), "sent": sent}
        return sent.clone()

    def mix(self, mixed: Tensor) -> None:
        self.trainer.put((mixed + self.memory["sent"]) / 2)
        self.memory = {"correction": self.x - self.memory["stepped"]}
