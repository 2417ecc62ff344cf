"""Quasi-global momentum for a script: the algorithm `qg-dsgdm`.

The local steps are ordinary steps of torch's SGD with Nesterov momentum. Once a round, after the
mixing, the optimizer's momentum m is replaced: m ← (1−μ)m + μ(x − x⁺)/Ση. Here x and x⁺ are the
weights at the beginnings of two successive rounds, and Ση is the sum of the learning rates between
them. So the momentum follows the change of the mixed model, not the script's own data (Lin et al.,
ICML 2021).

x and m are used once a round, so they stay on the CPU: a GPU holds no more than without gossipd.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from gossipd.script.hooks.step_hooks import hook_steps
from gossipd.script.model.tensors import local_shard
from gossipd.script.subclasses import add_to, plain
from gossipd.script.terminal import say

if TYPE_CHECKING:
    import torch

    from gossipd.script.hooks.optimizers import Optimizers


class QuasiGlobalMomentum:
    """Replaces the momentum of a script's SGD optimizers."""

    def __init__(self, optimizers: Optimizers) -> None:
        self._script_optimizers = optimizers
        # The indices of the optimizers that still need `_move_momentum` in this round.
        self._not_yet_stepped: set[int] = set()
        self._hook_optimizers()

    def _hook_optimizers(self) -> None:
        """Start anew with the optimizers that the script has now."""
        self._optimizers = self._script_optimizers.all
        self._is_nesterov = has_nesterov_momentum(self._script_optimizers)
        if not self._is_nesterov:
            say(
                "the new optimizer is not SGD with Nesterov momentum, as the job's algorithm"
                " qg-dsgdm needs: the weights are still averaged, but its momentum stays its own"
            )
        # For each optimizer and each of its parameter groups: this round's sum of learning rates.
        self._rate_sums: list[list[Any]] = [
            [0.0] * len(optimizer.param_groups) for optimizer in self._optimizers
        ]
        # By parameter: its value at the beginning of the round, and m.
        self._round_start: dict[torch.Tensor, torch.Tensor] = {}
        self._momentum: dict[torch.Tensor, torch.Tensor] = {}
        # The hook adds the rates before a step, because the round may end right after the step.
        for optimizer in self._optimizers:
            hook_steps(optimizer, self._add_rates)

    def forget(self) -> None:
        """Drop the momentum, because the weights were replaced by another model."""
        self._round_start = {}
        self._momentum = {}

    def begin_round(self, mu: float) -> None:
        """Update m, and give it to the optimizers. The script must have the mixed weights."""
        import torch

        if self._optimizers != self._script_optimizers.all:
            self._hook_optimizers()
        if not self._is_nesterov:
            return
        self._not_yet_stepped = set(range(len(self._optimizers)))
        with torch.no_grad():
            for optimizer, sums in zip(self._optimizers, self._rate_sums, strict=True):
                for index, group in enumerate(optimizer.param_groups):
                    # A parameter group that was added after the last step has no sum yet.
                    rate_sum = float(sums[index]) if index < len(sums) else 0.0
                    for weight in group["params"]:
                        self._replace_momentum(weight, optimizer.state[weight], rate_sum, mu)
                sums[:] = [0.0] * len(optimizer.param_groups)

    @property
    def beta(self) -> float:
        """SGD's own setting `momentum`, such as 0.9; 0 if its momentum is not replaced."""
        return float(self._optimizers[-1].param_groups[0]["momentum"]) if self._is_nesterov else 0.0

    def rescale(self, *, carry: float, counts: float) -> None:
        """Prepare the weights and Ση for the learner's scaling of a round by the clock.

        A round's update has two parts. The gradients' part grows with the number of steps. The part
        from the initial m soon stops growing, because m decays by `beta` in each step. The learner
        multiplies the whole update by the factor that suits the gradients' part, so m's part would
        differ between peers.

        So the weights first move by −carry·Ση·m. `learner.script.by_clock` chooses `carry` such
        that m's part, once scaled, is as large as after the effective steps. Ση is multiplied by
        `counts`, which is the effective steps divided by this peer's steps.
        """
        for optimizer, sums in zip(self._optimizers, self._rate_sums, strict=True):
            for group, rate_sum in zip(optimizer.param_groups, sums, strict=False):
                for weight in group["params"]:
                    if carry and weight in self._momentum:
                        momentum = self._momentum[weight].to(weight.device)
                        add_to(local_shard(weight), momentum, alpha=-carry * float(rate_sum))
            sums[:] = [rate_sum * counts for rate_sum in sums]

    def _replace_momentum(
        self,
        weight: torch.Tensor,
        state: dict[str, Any],
        rate_sum: float,
        mu: float,
    ) -> None:
        """Update one weight's m, and write it into the optimizer's `state` for that weight."""
        import torch

        # In the module's formula, `before` is x, `current` is x⁺, and `rate_sum` is Ση.
        momentum = self._momentum.get(weight)
        before = self._round_start.get(weight)
        current = plain(local_shard(weight)).to("cpu", copy=True)
        # The first round starts with m = 0. After a round without steps (Ση = 0), m and x stay.
        if momentum is None or before is None:
            momentum = current * 0
            before = current
        elif rate_sum:
            momentum.mul_(1 - mu).add_(before.sub_(current), alpha=mu / rate_sum)
            before = current
        self._momentum[weight] = momentum
        self._round_start[weight] = before
        if state.get("momentum_buffer") is None:
            state["momentum_buffer"] = torch.zeros_like(weight)
        local_shard(state["momentum_buffer"]).copy_(momentum)

    def _add_rates(self, optimizer: torch.optim.Optimizer, *_: Any) -> None:
        """The hook before each step: add each parameter group's learning rate to its sum Ση."""
        if optimizer not in self._optimizers:  # the script has replaced it
            return
        index = self._optimizers.index(optimizer)
        if index in self._not_yet_stepped:
            self._not_yet_stepped.remove(index)
            _move_momentum(optimizer)
        sums = self._rate_sums[index]
        groups = optimizer.param_groups
        # The script may have added groups of parameters.
        sums += [0.0] * (len(groups) - len(sums))
        for number, group in enumerate(groups):
            sums[number] = sums[number] + group["lr"]


def _move_momentum(optimizer: torch.optim.Optimizer) -> None:
    """Give the momentum its weight's device and dtype. The script may have called `model.to(…)`
    after `attach`, which does not move an optimizer's state.
    """
    for weight, state in optimizer.state.items():
        if state.get("momentum_buffer") is not None:
            state["momentum_buffer"] = state["momentum_buffer"].to(weight.device, weight.dtype)


def has_nesterov_momentum(optimizers: Optimizers | None) -> bool:
    """Whether the optimizers' steps are those of `qg-dsgdm`."""
    if optimizers is None:
        return False
    from torch.optim import SGD

    return all(
        isinstance(optimizer, SGD) and group["nesterov"] and group["momentum"]
        for optimizer in optimizers.all
        for group in optimizer.param_groups
    )
