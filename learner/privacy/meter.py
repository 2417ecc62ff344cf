"""Measures privacy leakage by a membership inference attack on this peer's own messages.

The attack tries to tell this peer's training records from its held-out records.
`learner.training.leaks` supplies the losses of both sets.

Theory of operation. A neighbour receives this peer's model after the local steps, and roughly knows
the average of the nearby peers' models. Local steps lower the loss more on training records than on
held-out ones. So the attacker gives each record a score: its loss under the average model minus its
loss under the sent model, summed over several rounds. Of two records, the attacker guesses that the
record with the higher score is the training record. Only records of the same class are compared,
because the training records and the held-out records may have different classes.

Sources: Yeom, Giacomelli, Fredrikson & Jha, "Privacy risk in machine learning", CSF 2018. For the
comparison with another model's loss: Watson, Guo, Cormode & Sablayrolles, "On the importance of
difficulty calibration in membership inference attacks", ICLR 2022.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

import torch
from torch import Tensor

# The attack uses at most this many training records, and this many held-out ones.
MAX_RECORDS = 500


@dataclass(frozen=True, slots=True)
class Guesses:
    """The attack's result so far."""

    # The AUC: in which fraction of the pairs it picks the training record; 0.5 is blind guessing.
    right: float
    error: float  # the standard error of the AUC
    members: int  # the number of training records
    others: int  # the number of held-out records
    messages: int  # the number of messages that the attack has seen


class Meter:
    """The attack on the messages of one run."""

    def __init__(self, classes_of_members: Tensor, classes_of_others: Tensor) -> None:
        """The arguments are the classes of the m training and the n held-out records, int64. For a
        task without classes, pass zeros.
        """
        self._is_same_class = classes_of_members[:, None] == classes_of_others[None]
        self._scores = torch.zeros(len(classes_of_members)), torch.zeros(len(classes_of_others))
        self._messages = 0

    def add(self, sent: tuple[Tensor, Tensor], around: tuple[Tensor, Tensor]) -> Guesses | None:
        """Add the evidence from one message, and return the result so far. Return None if no
        training record has the same class as any held-out one.

        `sent` has the losses under the sent model, and `around` the losses under the average model.
        Each is a pair: float32 [m] for the training records, and [n] for the held-out ones.
        """
        for score, sent_losses, average_losses in zip(self._scores, sent, around, strict=True):
            score += average_losses - sent_losses
        self._messages += 1
        return self._result()

    def _result(self) -> Guesses | None:
        """Compute the area under the ROC curve, with the standard error of DeLong, DeLong &
        Clarke-Pearson ("Comparing the areas under two or more correlated ROC curves", 1988).
        """
        members, others = self._scores
        difference = members[:, None] - others[None]
        # For each pair of the same class: 1 if the training record has the higher score, and 0.5
        # for a tie.
        right = ((difference > 0) + 0.5 * (difference == 0)) * self._is_same_class
        if not bool(self._is_same_class.any()):
            return None
        auc = float(right.sum() / self._is_same_class.sum())
        # A record's win rate is the mean of `right` over its pairs. The AUC's variance is the
        # variance of the mean win rate of the held-out records, plus that of the training records.
        variance = 0.0
        for dim in (0, 1):
            pairs = self._is_same_class.sum(dim)
            win_rates = (right.sum(dim) / pairs)[pairs > 0]
            if len(win_rates) > 1:
                variance += float(win_rates.var()) / len(win_rates)
        return Guesses(auc, math.sqrt(variance), len(members), len(others), self._messages)
