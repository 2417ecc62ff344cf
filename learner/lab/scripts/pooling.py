"""Average the gradients of all owners' scripts in every step (`gossipd.script.pooled_gradients`).

That equals one model that trains on the owners' batches joined. Each owner's thread calls `average`
when its script has gradients.

Rules kept here:
- the mean is of the owners that are in a turn. So no owner waits for a script that has ended;
- if some owners are about to step while others have only finished a backward pass, those go on
  without a mean. They accumulate more batches for this step.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable
from dataclasses import dataclass

import torch
from torch import Tensor


@dataclass(slots=True)
class _Offer:
    gradients: Tensor
    weight: float
    is_step: bool
    is_changed: bool = False


class GradientPool:
    """The place where the owners' threads wait for each other and average their gradients."""

    def __init__(self) -> None:
        self.means = 0
        """The number of means that were computed."""
        self._lock = threading.Lock()
        self._in_turn: set[int] = set()
        self._waiting: dict[int, tuple[_Offer, threading.Event]] = {}

    def begin_round(self, owners: Iterable[int]) -> None:
        """Set the owners that take part. Call this before any of them begins its turn."""
        with self._lock:
            self._in_turn = set(owners)

    def end_turn(self, owner: int) -> None:
        """Stop waiting for this owner."""
        with self._lock:
            self._in_turn.discard(owner)
            self._release()

    def average(self, owner: int, gradients: Tensor, *, weight: float, is_step: bool) -> bool:
        """Wait for the others. Returns whether `gradients` were replaced by the weighted mean."""
        offer = _Offer(gradients, weight, is_step)
        released = threading.Event()
        with self._lock:
            self._waiting[owner] = offer, released
            self._release()
        released.wait()
        return offer.is_changed

    def _release(self) -> None:
        if not self._waiting or not self._in_turn <= self._waiting.keys():
            return
        offers = {owner: self._waiting[owner][0] for owner in sorted(self._waiting)}
        released = [owner for owner, offer in offers.items() if not offer.is_step]
        if len(released) in (0, len(offers)):
            self._replace_by_mean(list(offers.values()))
            released = list(offers)
        for owner in released:
            self._waiting.pop(owner)[1].set()

    def _replace_by_mean(self, offers: list[_Offer]) -> None:
        total = sum(offer.weight for offer in offers)
        mean = torch.zeros_like(offers[0].gradients)
        for offer in offers:
            mean.add_(offer.gradients, alpha=offer.weight / total)
        for offer in offers:
            offer.gradients.copy_(mean)
            offer.is_changed = True
        self.means += 1
