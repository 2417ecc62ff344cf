"""Averages the gradients of all owners in every step, as a baseline for gossip training.

The result equals one model that trains on all owners' batches joined. Each owner has a thread in
this process, which calls `average` whenever its script has gradients
(`gossipd.script.laboratory.pooled_gradients`).

Rules kept here:
- the mean is over the owners that are still in their turn. So no owner waits for a script that has
  ended;
- some owners may be about to take an optimizer step while others have only finished a backward
  pass. Then the latter continue without a mean, because they accumulate more batches for this step.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable
from dataclasses import dataclass

import torch
from torch import Tensor


@dataclass(slots=True)
class _Offer:
    """The gradients with which one owner waits for the others."""

    gradients: Tensor  # in memory that is shared with the script; overwritten with the mean
    weight: float  # the owner's weight in the mean: its batch size
    is_step: bool  # True before an optimizer step, False after a backward pass
    is_changed: bool = False  # whether `gradients` now has the mean


class GradientPool:
    """The place where the owners' threads wait for each other and average their gradients."""

    def __init__(self) -> None:
        self.means = 0
        """How many means were computed."""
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
            self._release_if_all_wait()

    def average(self, owner: int, gradients: Tensor, *, weight: float, is_step: bool) -> bool:
        """Wait for the other owners, and replace `gradients` in place by the weighted mean.

        Returns False if this owner continues without a mean. For `is_step`, see `_Offer`.
        """
        offer = _Offer(gradients, weight, is_step)
        released = threading.Event()
        with self._lock:
            self._waiting[owner] = offer, released
            self._release_if_all_wait()
        released.wait()
        return offer.is_changed

    def _release_if_all_wait(self) -> None:
        """If all owners that are in a turn wait, wake those that can continue. Needs the lock."""
        if not self._waiting or not self._in_turn <= self._waiting.keys():
            return
        offers = {owner: self._waiting[owner][0] for owner in sorted(self._waiting)}
        released = [owner for owner, offer in offers.items() if not offer.is_step]
        # Average if all owners are at the same point. Otherwise those before a step keep waiting.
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
