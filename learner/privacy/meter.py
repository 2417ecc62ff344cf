"""Measures privacy leakage by a membership inference attack on this peer's own messages.

Theory of operation. A neighbour gets this peer's model after its local steps, and knows roughly the
average of the models around it. Local steps lower the loss on the records they use more than on
others. So it guesses that of two records the one with the larger difference between the two losses
was trained on ("membership inference": Yeom, Giacomelli, Fredrikson & Jha, "Privacy risk in machine
learning", CSF 2018; with another model's loss for comparison: Watson, Guo, Cormode & Sablayrolles,
"On the importance of difficulty calibration in membership inference attacks", ICLR 2022). It adds
up what it sees in several rounds.

Rules kept here:
- *members* are this peer's training records here, and *others* its held-out ones;
- only records of the same class are compared, because a peer may have other classes than its
  held-out records.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

import torch
from torch import Tensor

# Records on each side.
MAX_RECORDS = 500


@dataclass(frozen=True, slots=True)
class Guesses:
    """The attack's result after `messages` messages. `right` is the fraction of (member, other)
    pairs in which it picks the member: 0.5 is blind guessing. `error` is its standard error."""

    right: float
    error: float
    members: int
    others: int
    messages: int


class Meter:
    """The attack on the messages of one run."""

    def __init__(self, classes_of_members: Tensor, classes_of_others: Tensor) -> None:
        """Classes int64 [m] and [n]; all 0 if there are none."""
        self._same = classes_of_members[:, None] == classes_of_others[None]
        self._scores = torch.zeros(len(classes_of_members)), torch.zeros(len(classes_of_others))
        self._messages = 0

    def add(self, sent: tuple[Tensor, Tensor], around: tuple[Tensor, Tensor]) -> Guesses | None:
        """Add a message: the losses, float32 [m] and [n], of the model that was sent, and of the
        average around it. Returns the result so far; None if no pair can be compared."""
        for score, own, average in zip(self._scores, sent, around, strict=True):
            score += average - own
        self._messages += 1
        return self._result()

    def _result(self) -> Guesses | None:
        """The area under the ROC curve, with the standard error of DeLong, DeLong & Clarke-Pearson
        ("Comparing the areas under two or more correlated ROC curves", 1988)."""
        members, others = self._scores
        difference = members[:, None] - others[None]
        right = ((difference > 0) + 0.5 * (difference == 0)) * self._same
        if not bool(self._same.any()):
            return None
        share = float(right.sum() / self._same.sum())
        variance = 0.0
        for dim in (0, 1):
            pairs = self._same.sum(dim)
            parts = (right.sum(dim) / pairs)[pairs > 0]
            if len(parts) > 1:
                variance += float(parts.var()) / len(parts)
        return Guesses(share, math.sqrt(variance), len(members), len(others), self._messages)
