"""A script's part in the algorithm `scaffold`: add up its gradients, and correct them.

The learner computes the correction (`learner.algorithms.scaffold`). Here it is added to the
gradients in the pre-hook of the innermost optimizer, so after accumulation, unscaling and clipping.

Rules kept here:
- the sum has the script's own gradients, without the correction. A step that GradScaler skips
  counts for nothing, and fused optimizers, which unscale within their step, need no wait for the
  device;
- what the script holds still stays still. A value whose own gradient is zero in a step gets nothing
  added. And the lookahead is taken back from a value that the optimizer then leaves unchanged, as
  with a learning rate of zero, or a mask within its step;
- the outer momentum's *lookahead* is added to the weights within a turn's first step. So code that
  runs after each step, such as a clamp, sees it before any forward pass does;
- sparse gradients are neither added up nor corrected, because that would make them dense;
- each process keeps its part of the sum in float32, and of the correction in bfloat16. During the
  step with the lookahead, it also has a copy of the weights.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from gossipd.script.gradient_hooks import GradientHooks
from gossipd.script.optimizers import Optimizers
from gossipd.script.ranks import Ranks
from gossipd.script.step_hooks import runs_hooks
from gossipd.script.subclasses import assign, plain
from gossipd.script.tensors import local_part
from gossipd.system.machine import free_memory_bytes, usable_memory_bytes

if TYPE_CHECKING:
    from torch import Tensor

# What the algorithm needs for each trained value, beyond what dpsgd needs (docs/measurements.md).
SCRIPT_BYTES = 12
LEARNER_BYTES = 46
# It may take so much of a machine's or a GPU's memory, and of what is free before the first step.
# Guesses: training needs the rest.
MAX_MEMORY_SHARE = 0.25
MAX_FREE_SHARE = 0.5

# The bytes that have fitted, by device. When the script attaches again, they may be in use already.
_granted_bytes: dict[Any, int] = {}


def why_not_corrected(optimizers: Optimizers | None, parameters: Sequence[Tensor]) -> str:
    """Say why a script's gradients cannot be corrected, or return ''."""
    if optimizers is None:
        return "attach was given no optimizer"
    for optimizer in optimizers.all:
        name = type(optimizer).__name__
        if _searches_line(optimizer):
            return f"{name} needs gradients that belong to its loss"
        if not runs_hooks(optimizer):
            return f"{name} runs no hooks before its step"
    return _why_too_little_memory(parameters)


def _searches_line(optimizer: Any) -> bool:
    return any("line_search_fn" in group for group in optimizer.param_groups)


def _why_too_little_memory(parameters: Sequence[Tensor]) -> str:
    import torch

    needed = {torch.device("cpu"): LEARNER_BYTES * sum(weight.numel() for weight in parameters)}
    for weight in map(local_part, parameters):
        device = weight.device if weight.is_cuda else torch.device("cpu")
        needed[device] = needed.get(device, 0) + SCRIPT_BYTES * weight.numel()
    for device, size in needed.items():
        if size <= _granted_bytes.get(device, 0):
            continue
        if device.type == "cuda":
            place = "GPU"
            free, total = torch.cuda.mem_get_info(device)
            free += torch.cuda.memory_reserved(device) - torch.cuda.memory_allocated(device)
        else:
            place = "machine"
            free = free_memory_bytes()
            total = usable_memory_bytes()
        if size > min(MAX_MEMORY_SHARE * total, MAX_FREE_SHARE * free):
            return (
                f"there is too little memory: it would take {size / 1e9:.1f} of this {place}'s"
                f" {total / 1e9:.0f} GB, of which {free / 1e9:.1f} are free"
            )
        _granted_bytes[device] = size
    return ""


@dataclass(slots=True)
class _Slot:
    """The state for one exchanged parameter. `total` is the sum of its gradients over `steps`
    steps, and `local_total` is this process's shard of that sum."""

    weight: Tensor
    total: Tensor
    local_total: Tensor
    # This process's parts; None if they are zero. The lookahead waits on the CPU.
    correction: Tensor | None = None
    lookahead: Tensor | None = None
    steps: int = 0


@dataclass(frozen=True, slots=True)
class _Move:
    """A `lookahead` that was added to this process's part of a weight."""

    weight: Tensor
    before: Tensor
    lookahead: Tensor

    def result(self) -> Tensor:
        return (self.before + self.lookahead).to(self.before.dtype)


class GradientCorrection:
    """Corrects the steps of a script's optimizers. All processes call its methods."""

    def __init__(
        self, optimizers: Optimizers, parameters: Callable[[], Sequence[Tensor]], ranks: Ranks
    ) -> None:
        """`parameters` returns the exchanged ones, in the order of the shared vector."""
        self._optimizers = optimizers
        self._parameters = parameters
        self._ranks = ranks
        self._slots: dict[int, _Slot] = {}  # by the id of the weight; empty without a turn
        self._skipped: dict[Any, Tensor] = {}  # steps of this turn, by fused optimizer
        self._moves: list[_Move] = []  # within a step that has a lookahead
        self._hooks = GradientHooks(optimizers, self._correct, self.after_step)

    def begin_turn(self, shared: memoryview | None) -> None:
        """Begin a new sum. `shared` has the correction and then the lookahead, in bfloat16; None is
        zero. Of several processes, only the first has it."""
        import torch

        weights = self._parameters()
        parts = _split_vector(shared, torch.bfloat16, [*weights, *weights])
        are_used = self._ranks.share([part is not None and bool(part.any()) for part in parts])

        def own_part(index: int, weight: Tensor, device: Any = None) -> Tensor | None:
            if not are_used[index]:
                return None
            values = local_part(self._ranks.spread(parts[index], weight))
            return values.to(device or values.device, torch.bfloat16, copy=True)

        earlier_slots = self._slots
        self._slots = {}
        self._skipped.clear()
        for index, weight in enumerate(weights):
            slot = earlier_slots.pop(id(weight), None) or _new_slot(weight)
            slot.total.zero_()
            slot.steps = 0
            slot.correction = own_part(index, weight)
            slot.lookahead = own_part(len(weights) + index, weight, "cpu")
            self._slots[id(weight)] = slot

    def write_mean(self, out: memoryview | None) -> bool:
        """Write the turn's mean gradient, float32. Returns False if it has had no step."""
        import torch

        for optimizer, skipped in self._skipped.items():
            for slot, _ in self._slots_of(optimizer):
                slot.steps -= int(skipped)
        self._skipped.clear()
        has_steps = any(slot.steps > 0 for slot in self._slots.values())
        if self._ranks.all(not has_steps):
            return False
        weights = self._parameters()
        for weight, part in zip(weights, _split_vector(out, torch.float32, weights), strict=True):
            slot = self._slots.get(id(weight)) or _new_slot(weight)  # it was replaced in the turn
            mean = self._ranks.mean(slot.total, slot.steps)
            if part is not None:
                part.copy_(mean)
        return True

    def end(self) -> None:
        """Leave the gradients as they are until the next turn, and free the memory."""
        self._slots = {}

    def after_step(self) -> None:
        """Take the lookahead back from the values that the optimizer has not changed."""
        while self._moves:
            move = self._moves.pop()
            part = local_part(move.weight)  # the optimizer may have replaced its `data`
            values = plain(part)
            assign(part, values.where(values != move.result(), move.before))

    def _correct(self, optimizer: Any) -> None:
        """Add the optimizer's gradients to their sums, and then the correction to the gradients."""
        import torch

        if not self._slots or _searches_line(optimizer):  # the script may have made a new one
            return
        trained = list(self._slots_of(optimizer))
        if all(slot.weight.grad is None for slot, _ in trained):
            return
        # GradScaler sets both for a fused optimizer. The scale is None after `unscale_`.
        found_inf = getattr(optimizer, "found_inf", None)
        scale = getattr(optimizer, "grad_scale", None)
        if found_inf is not None:
            self._skipped[optimizer] = (found_inf > 0).int() + self._skipped.get(optimizer, 0)
        for slot, sign in trained:
            slot.steps += 1
            weight = slot.weight
            if weight.grad is None or weight.grad.layout != torch.strided:
                continue
            gradient = local_part(weight.grad)
            if gradient.device != slot.local_total.device:
                _move(slot, gradient.device)
            self._look_ahead(slot, gradient)
            unscaled = gradient
            correction = slot.correction
            if scale is not None:
                factor = scale.to(gradient.device)
                unscaled = gradient.float() / factor
                correction = None if correction is None else correction.float() * factor
            if found_inf is not None:
                unscaled = torch.where(found_inf.to(gradient.device) > 0, 0.0, unscaled)
            slot.local_total.add_(unscaled, alpha=sign)
            if correction is not None:
                gradient.addcmul_(correction, gradient.sign().abs_(), value=sign)

    def _look_ahead(self, slot: _Slot, gradient: Tensor) -> None:
        """Add the lookahead at a weight's first gradient in the turn. An exact zero gets none: it
        may be pruned, and weight decay would hide from `after_step` that it is held."""
        if slot.lookahead is None:
            return
        values = local_part(slot.weight)
        before = plain(values).clone()
        is_free = (gradient.abs() > 0) & (before != 0)  # a masked overflow is NaN
        move = _Move(slot.weight, before, slot.lookahead.to(before.device).mul_(is_free))
        assign(values, move.result())
        self._moves.append(move)
        slot.lookahead = None

    def _slots_of(self, optimizer: Any) -> Iterator[tuple[_Slot, int]]:
        """Yield the exchanged parameters that an optimizer trains, each with 1, or with −1 if it
        maximizes."""
        for group in optimizer.param_groups:
            sign = -1 if group.get("maximize") else 1
            for weight in group["params"]:
                if weight.requires_grad and (slot := self._slots.get(id(weight))) is not None:
                    yield slot, sign


def _split_vector(
    vector: memoryview | None, dtype: Any, weights: Sequence[Tensor]
) -> list[Tensor | None]:
    """Cut the beginning of a shared vector into a part for each weight."""
    import torch

    if vector is None:
        return [None] * len(weights)
    sizes = [weight.numel() for weight in weights]
    parts = torch.frombuffer(vector, dtype=dtype)[: sum(sizes)].split_with_sizes(sizes)
    return [part.view(weight.shape) for part, weight in zip(parts, weights, strict=True)]


def _new_slot(weight: Tensor) -> _Slot:
    import torch

    total = torch.zeros_like(weight.detach(), dtype=torch.float32)
    return _Slot(weight, total, local_part(total))


def _move(slot: _Slot, device: Any) -> None:
    """Follow a `model.to(…)` after the turn has begun."""
    slot.total = slot.total.to(device)
    slot.local_total = local_part(slot.total)
    if slot.correction is not None:
        slot.correction = slot.correction.to(device)
