"""Three algorithms for non-IID data: quasi-global momentum, D² and exact diffusion.

Each uses the change of the mixed model to reduce a peer's bias towards its own data.
"""

from __future__ import annotations

import torch
from torch import Tensor

from learner.algorithms.base import Algorithm, Memory, mixing_device
from learner.model.fragments import replaced, take

# The keys in the memory of `QGDSGDm`, whose docstring has the symbols. m is always there. The other
# three exist from the first step after an exchange until the whole model is exchanged again.
GLOBAL_MOMENTUM = "momentum"  # m
LOCAL_MOMENTUM = "local"  # m̂; while it is absent, it equals m
MODEL_BEFORE = "before"  # the model after its last exchange
LR_SUMS = "moved"  # the sum of η since that exchange, [n, number of fragments]


class QGDSGDm(Algorithm):
    """m̂ = βm + g, x⁺ = W(x − η(g + βm̂)), m ← (1−μ)m + μ(x − x⁺)/η (Lin, Karimireddy, Stich &
    Jaggi, "Quasi-Global Momentum", ICML 2021, Algorithm 1, Nesterov's form).

    The momentum m follows the change of the mixed model instead of the local gradients, so it is
    not biased towards the local data. With several local steps per round, m̂ is carried from step
    to step, and x − x⁺ is divided by the sum of their η. β is optimizer.momentum, μ algorithm.mu.

    Three settings complicate this:
    - With `gossip.fragments` = F, a fragment gets F rounds of steps between its exchanges, so each
      has its own sum of η. The sum of a single round would make m about F times too large, and the
      models would diverge.
    - With `training.delay`, a round's first steps are taken *ahead*, while the last exchange is
      still under way. They must use the old m. Steps are linear in m, so their result is corrected
      when the new m is known. Their gradients remain those at the unmixed model.
    - In rounds by the clock, `self.clock` rescales the change to the effective steps.

    To save GPU memory, only m̂ is on the models' device. The rest is on the `mixing_device`.
    """

    takes_over = True
    only_averages = True

    def local(self, round: int) -> Tensor:
        device = mixing_device(self)
        momentum = self.memory[GLOBAL_MOMENTUM] if self.memory else self.zeros().to(device)
        ahead = self._pop_ahead()
        has_unexchanged_steps = LR_SUMS in self.memory
        if not has_unexchanged_steps:
            self._begin_sums(momentum, ahead)
        if ahead:
            self._correct_steps_ahead(ahead)
        if self.clock is None:
            for _ in range(self.trainer.steps_left):
                self._step()
        else:
            for _ in self.clock.steps():
                self._step()
            # The clock rescales the change to `counted` steps, so sum η over that many steps too.
            self.clock.normalise(momentum)
            lr_sum = self.clock.counted * self.trainer.lr
            self.memory |= {LR_SUMS: momentum.new_full((len(self.x), 1), lr_sum)}
        return self.take_fragment(round)

    def _begin_sums(self, momentum: Tensor, ahead: Memory) -> None:
        """Remember the model as it was after the exchange, and set the sums of η to zero."""
        lr_sums = momentum.new_zeros(len(self.x), self.fragments.count)
        before = self.x.to(mixing_device(self), copy=True)
        if ahead:
            before -= ahead["ahead.change"]
        self.memory = {GLOBAL_MOMENTUM: momentum, MODEL_BEFORE: before, LR_SUMS: lr_sums}

    @property
    def _local_momentum(self) -> Tensor:
        return self.memory.get(LOCAL_MOMENTUM, self.memory[GLOBAL_MOMENTUM])

    def _step(self) -> float:
        """Take one local step. Returns its η."""
        beta = self.settings.optimizer.momentum
        lr = self.trainer.lr
        gradients = self.trainer.gradients(batches=1)
        momentum = self._local_momentum.to(gradients.device)
        momentum = (beta * momentum).add_(gradients)
        # Storing the new m̂ now frees the old one before the step needs more memory.
        self.memory |= {LOCAL_MOMENTUM: momentum, LR_SUMS: self.memory[LR_SUMS] + lr}
        step = gradients.add_(beta * momentum).mul_(lr)
        # Buffers, such as BatchNorm statistics, keep their values: they have no momentum.
        self.trainer.put(self.with_own_buffers(torch.sub(self.x, step, out=step)))
        return lr

    def steps_ahead(self, steps: int) -> None:
        """Take the first steps of the next round, and keep what `_correct_steps_ahead` needs.

        After k steps, the initial momentum is in m̂ with the factor βᵏ, and in x with the factor
        −Σ_j η_j βʲ⁺¹ for j = 1 … k.
        """
        beta = self.settings.optimizer.momentum
        device = mixing_device(self)
        memory = {name: kept.to(device) for name, kept in self.memory.items()}
        sent = self.x.to(device, copy=True)
        # An exchange of the whole model restarts m̂ from m. With fragments, most of m̂ goes on.
        start = memory[GLOBAL_MOMENTUM if self.fragments.count == 1 else LOCAL_MOMENTUM]
        # `start` is cloned, because a checkpoint must not have one tensor under two keys.
        self.memory = {**memory, LOCAL_MOMENTUM: start.clone()}
        lr_sum = 0.0
        factor_in_momentum = 1.0
        factor_in_x = 0.0
        for _ in range(steps):
            lr = self._step()
            lr_sum = lr_sum + lr
            factor_in_momentum = factor_in_momentum * beta
            factor_in_x -= lr * beta * factor_in_momentum
        factors = sent.new_tensor([lr_sum, factor_in_momentum, factor_in_x])
        # `mix` needs the memory from before these steps, so their results get keys of their own.
        self.memory = memory | {
            "ahead.start": start.clone(),  # m̂ before the steps
            "ahead.local": self.memory[LOCAL_MOMENTUM].to(device),  # m̂ after them
            "ahead.change": self.x.to(device) - sent,
            "ahead.factors": factors.repeat(len(sent), 1),
        }

    def _pop_ahead(self) -> Memory:
        """Take the results of `steps_ahead` out of the memory; empty if there are none."""
        ahead = {key: kept for key, kept in self.memory.items() if key.startswith("ahead.")}
        self.memory = {key: kept for key, kept in self.memory.items() if key not in ahead}
        return ahead

    def _correct_steps_ahead(self, ahead: Memory) -> None:
        """Change x and m̂ as if the steps `ahead` had begun with the momentum that is known now."""
        lr_sum, factor_in_momentum, factor_in_x = torch.split(ahead["ahead.factors"], 1, dim=1)
        momentum_change = self._local_momentum.to(factor_in_x.device) - ahead["ahead.start"]
        self.trainer.put(
            self.with_own_buffers((factor_in_x * momentum_change).to(self.x.device).add_(self.x))
        )
        momentum = ahead["ahead.local"] + factor_in_momentum * momentum_change
        self.memory |= {LOCAL_MOMENTUM: momentum, LR_SUMS: self.memory[LR_SUMS] + lr_sum}

    def mix(self, mixed: Tensor) -> None:
        ahead = self._pop_ahead()
        self._mix_fragment(mixed)
        self.memory |= ahead

    def _mix_fragment(self, mixed: Tensor) -> None:
        """Put the mixed fragment into the model, and update m for that fragment."""
        mu = self.settings.algorithm.mu
        memory = self.memory
        ranges = self.exchanged_ranges
        self.put_fragment(mixed)
        if self.fragments.personal:
            # Personal layers are never exchanged, but need a momentum too. So update all of m.
            mixed = self.x.to(mixed.device)
            ranges = (slice(0, self.dimension),)
        fragment_index = (self._round - 1) % self.fragments.count
        momentum = take(memory[GLOBAL_MOMENTUM], ranges)
        before = memory[MODEL_BEFORE]
        lr_sum = float(memory[LR_SUMS][0, fragment_index])
        if lr_sum:  # else no step has moved the model
            momentum = (1 - mu) * momentum + mu * (take(before, ranges) - mixed) / lr_sum

        if self.fragments.count == 1:
            # The whole model was exchanged, so only m is kept. `ranges` may still have left out
            # tensors that are not trained; these keep their part of m.
            if momentum.shape != memory[GLOBAL_MOMENTUM].shape:
                momentum = replaced(memory[GLOBAL_MOMENTUM], ranges, momentum)
            self.memory = {GLOBAL_MOMENTUM: momentum}
            return
        # Only this fragment begins anew. The others keep their m̂, their old model and their sum.
        lr_sums = memory[LR_SUMS].clone()
        lr_sums[:, fragment_index] = 0
        local_momentum = memory.get(LOCAL_MOMENTUM, memory[GLOBAL_MOMENTUM]).to(mixed.device)
        self.memory = {
            GLOBAL_MOMENTUM: replaced(memory[GLOBAL_MOMENTUM], ranges, momentum),
            LOCAL_MOMENTUM: replaced(local_momentum, ranges, momentum),
            MODEL_BEFORE: replaced(before, ranges, mixed),
            LR_SUMS: lr_sums,
        }


class DSquared(Algorithm):
    """x_{t+1} = W(2x_t − x_{t−1} − η(g_t − g_{t−1})), the first step x_1 = W(x_0 − ηg_0) (Tang,
    Lian, Yan, Zhang & Liu, "D²: Decentralized training over decentralized data", ICML 2018,
    Algorithm 1).

    It removes the effect of the variance between the peers' data. It needs all eigenvalues of W to
    exceed −1/3 (Assumption 1), so it mixes with (W + I) / 2, which fulfils this for symmetric W.
    """

    def local(self, round: int) -> Tensor:
        lr = self.trainer.lr
        x = self.x.clone()
        step = lr * self.trainer.gradients()
        sent = x - step
        if "before" in self.memory:
            sent = sent + x - self.memory["before"] + self.memory["step"]
        sent = self.with_own_buffers(sent)
        # "before" is x_{t−1}, and "step" is ηg_{t−1}. Only `mix` replaces them by "now" and
        # "now_step", so that `local` can be repeated after a failure.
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
    data, and its sum over all peers is 0. Like D², it mixes with (W + I) / 2.
    """

    def local(self, round: int) -> Tensor:
        self._take_steps()
        sent = self.with_own_buffers(self.x + self.memory.get("correction", self.zeros()))
        self.memory = {**self.memory, "stepped": self.x.clone(), "sent": sent}
        return sent.clone()

    def mix(self, mixed: Tensor) -> None:
        self.trainer.put((mixed + self.memory["sent"]) / 2)
        self.memory = {"correction": self.x - self.memory["stepped"]}
