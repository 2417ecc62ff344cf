"""What `scaffold` and a joint model keep between calls: a `SharedState` and an `OwnState`.

Both are stored in the algorithm's `memory`, with one entry for each field that is not None. So
checkpoints, savepoints and derived classes see a dictionary of tensors, as with every algorithm.
With a joint model, `dpsgd` has only `start` and `remainder`.

The symbols are those of `learner.algorithms.scaffold`. In shapes, n counts the stacked peers, w the
exchanged weights, and `trained` all weights, including those that are not exchanged.

Rules kept here:
- a state is replaced whole, but the rounds change its large tensors in place;
- checkpoints have the fields' names, so a field that is renamed needs an entry in STORED_NAMES.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import cache
from inspect import get_annotations
from typing import Self

import torch
from torch import Tensor

from learner.algorithms.base import Memory
from learner.algorithms.scaffold_outer import MIN_DAMPING
from learner.job.damping import UNKNOWN

STORED_NAMES = {"ahead_change": "ahead.change"}  # where a checkpoint does not use the field's name


class _InMemory:
    """Converts between a dataclass of tensors and its entries in a memory."""

    __slots__ = ()

    @classmethod
    def of(cls, memory: Memory) -> Self:
        """Read the state, without a copy of its tensors."""
        return cls(**{field: memory.get(entry) for field, entry in cls._entries().items()})

    def into(self, memory: Memory) -> Memory:
        """Return a new memory with this state. Other entries stay, such as a derived class's."""
        tensors = {entry: getattr(self, field) for field, entry in self._entries().items()}
        return {name: tensor for name, tensor in (memory | tensors).items() if tensor is not None}

    @classmethod
    @cache
    def _entries(cls) -> dict[str, str]:
        """Return each field's name in the memory."""
        return {field: STORED_NAMES.get(field, field) for field in get_annotations(cls)}


@dataclass(frozen=True, slots=True)
class SharedState(_InMemory):
    """What follows from the mixed messages alone. The owners of a joint model have the same bits.
    Among neighbours, each owner has that of its own mean."""

    # The weights at the start of the turn, [n, w]. With a joint model, these are its weights z.
    # Otherwise they are kept only until the turn is mixed.
    start: Tensor | None = None
    # The last move of the mixed model, or 0 where it led uphill, bfloat16 [n, w].
    momentum: Tensor | None = None
    # The momentum's factor, bfloat16 [n, 1]. Its few bits hide most rounding differences between
    # processors.
    beta: Tensor | None = None
    mean_gradient: Tensor | None = None  # a sample of the last mean tracker
    # All of that tracker, bfloat16 [1, w]. Only the sliced exchange keeps it, for `tracker_code`.
    last_tracker: Tensor | None = None

    def part(self, weights: slice) -> SharedState:
        """View the state of some weights, without the sample."""
        start, momentum, last_tracker = (
            None if tensor is None else tensor[:, weights]
            for tensor in (self.start, self.momentum, self.last_tracker)
        )
        return SharedState(start, momentum, self.beta, last_tracker=last_tracker)

    def write_lookahead(self, out: Tensor) -> None:
        """Compute beta · momentum for one peer. With a beta of 0, the members' momenta may differ,
        and so would the signs of their products."""
        if self.momentum is None or self.beta is None or not self.beta:
            out.zero_()
        else:
            torch.mul(self.beta, self.momentum, out=out)


@dataclass(frozen=True, slots=True)
class OwnState(_InMemory):
    """What depends on an owner's own steps, and so differs between owners."""

    correction: Tensor | None = None  # c, before the cap and the gain, bfloat16 [n, w]
    # c after the cap and the gain, which the steps add to their gradients, [n, trained].
    capped: Tensor | None = None
    # With a joint model: what compression has left out of the owner's changes, float32 [1, w].
    remainder: Tensor | None = None
    norm: Tensor | None = None  # with which the next mean gradient's norm is compared, [n, 1]
    round: Tensor | None = None  # the last round that had a gradient, [n, 1]
    damping: Tensor | None = None  # the s that the owner announces (`learner.job.damping`), [n, 1]
    # What the next turn's change is multiplied by, [n, 1]. That is s, but 1 for an owner that is
    # alone, and the partners' s for an owner without gradients.
    step_factor: Tensor | None = None
    # The change that steps of the next turn have made during the exchange, [n, w].
    ahead_change: Tensor | None = None

    # Only from a turn's steps until it is mixed.
    gradient: Tensor | None = None  # d, [n, w]
    has_tracker: Tensor | None = None  # 1 or 0, [n, 1]
    agreed_damping: Tensor | None = None  # the partners' s, [n, 1]
    is_shortened: Tensor | None = None  # ones, so that a resumed turn is not shortened twice

    def without_message(self) -> OwnState:
        """Drop what belongs to one message. A resumed turn makes a new one."""
        return replace(self, gradient=None, has_tracker=None, agreed_damping=None)

    def after_mixing(self) -> OwnState:
        """Drop what belongs to the turn."""
        return replace(self.without_message(), is_shortened=None)

    def damping_like(self, x: Tensor) -> Tensor:
        """Return `damping` for the models `x`, on the CPU."""
        return _for_each_peer(self.damping, UNKNOWN, x)

    def step_factor_like(self, x: Tensor) -> Tensor:
        """Return `step_factor` for the models `x`, on the CPU."""
        return _for_each_peer(self.step_factor, 1.0, x)


def _for_each_peer(stored: Tensor | None, default: float, x: Tensor) -> Tensor:
    if stored is None:
        return torch.full((len(x), 1), default, dtype=x.dtype)
    return stored.to("cpu", x.dtype)


def upgraded(memory: Memory) -> Memory:
    """Convert the memory in a checkpoint of an earlier release."""
    memory = dict(memory)
    # 0.5.0 has stored the tracker of a round's message.
    if "has_tracker" in memory:
        memory.pop("tracker", None)
    # Up to 0.6.0, each weight had a gain and a beta. The next exchange sets new ones.
    if "beta" in memory and memory["beta"].shape[1] > 1:
        memory.pop("gain", None)
        memory["beta"] = torch.zeros_like(memory["beta"][:, :1])
    # 0.7.0 has scaled the steps by two factors, unless the optimizer's kind was 0.
    if "scaling" in memory and memory["scaling"][0, 0]:
        damping = memory["scaling"][:, 1:3].prod(1, keepdim=True).clamp(MIN_DAMPING, 1)
        memory |= {"damping": damping, "step_factor": damping}
    for unused in ("scaling", "limit", "past", "retreat", "beta_limit"):
        memory.pop(unused, None)
    return memory
