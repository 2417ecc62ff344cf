"""Averages the gradients of all owners in every step, as a baseline for gossip training.

The result equals one model that trains on all owners' batches joined. Each owner has a thread in
this process, which calls `average` whenever its script has gradients, or statistics of BatchNorm
(`gossipd.script.laboratory.pooled_gradients`).

Rules kept here:
- the mean is over the owners that are still in their turn. So no owner waits for a script that has
  ended;
- some owners may be about to take an optimizer step while others have only finished a backward
  pass. Then the latter continue without a mean, because they accumulate more batches for this step;
- statistics are averaged among the owners that are at the same call.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable
from dataclasses import dataclass

import torch
from torch import Tensor

STEP = "step"
BACKWARD = "backward"


@dataclass(slots=True)
class _Offer:
    """The values with which one owner waits for the others."""

    values: Tensor  # in memory that is shared with the script; overwritten with the mean
    weight: float  # the owner's weight in the mean: its batch size
    place: str  # STEP before an optimizer step, BACKWARD after that pass, or names a BatchNorm call
    owners: int = 0  # of how many owners `values` now has the mean


class GradientPool:
    """The place where the owners' threads wait for each other and average their gradients."""

    def __init__(self) -> None:
        self.places: set[str] = set()
        """Where means were computed (`_Offer.place`)."""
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

    def average(self, owner: int, values: Tensor, *, weight: float, place: str) -> int:
        """Wait for the other owners, and replace `values` in place by the weighted mean.

        Returns the number of owners in it; 0 if this owner continues without a mean.
        """
        offer = _Offer(values, weight, place)
        released = threading.Event()
        with self._lock:
            self._waiting[owner] = offer, released
            self._release_if_all_wait()
        released.wait()
        return offer.owners

    def _release_if_all_wait(self) -> None:
        """If all owners that are in a turn wait, wake those that can continue. Needs the lock."""
        if not self._in_turn <= self._waiting.keys():
            return
        by_place: dict[str, list[int]] = {}
        for owner in sorted(self._waiting):
            by_place.setdefault(self._waiting[owner][0].place, []).append(owner)
        are_all_together = len(by_place) == 1
        for place, owners in by_place.items():
            if place == STEP and not are_all_together:
                continue
            waiting = [self._waiting.pop(owner) for owner in owners]
            if place != BACKWARD or are_all_together:
                _replace_by_mean([offer for offer, _ in waiting])
                self.places.add(place)
            for _, released in waiting:
                released.set()


def _replace_by_mean(offers: list[_Offer]) -> None:
    total = sum(offer.weight for offer in offers)
    mean = torch.zeros_like(offers[0].values)
    for offer in offers:
        mean.add_(offer.values, alpha=offer.weight / total)
    for offer in offers:
        offer.values.copy_(mean)
        offer.owners = len(offers)
