"""An attacker that runs as a real peer, for experiments on one machine.

Rules kept here:
- the attacker trains and averages like an honest peer, so that its model stays near theirs; it only
  sends forged messages;
- it knows its own message, and its neighbours' messages of the previous round. Their messages of
  the current round arrive only after it has sent its own;
- the accomplices' messages are not used as honest messages.

Attackers in the laboratory know more (`learner.lab.liars`).
"""

from __future__ import annotations

from dataclasses import replace

import torch
from torch import Tensor

from learner.attacks.attack import Knowledge
from learner.attacks.build import from_text
from learner.attacks.common import LabelFlipping, flip_labels
from learner.data.dataset import Dataset

WHERE = "lie.attack"  # the setting that names the attack, for error messages


class Attacker:
    """Forges the messages to the neighbours of one peer."""

    def __init__(self, attack: str, accomplices: tuple[str, ...], *, number: int = 0) -> None:
        """`number` seeds random attacks, so that attackers differ. Raises LearnerError (job) for an
        unknown attack."""
        self._number = number
        self._attack = from_text(attack, where=WHERE)
        self._accomplices = set(accomplices)
        self._observed: dict[str, Tensor] = {}

    def observe(self, messages: dict[str, Tensor]) -> None:
        """Remember the neighbours' messages of a round, float32 [m] by peer."""
        self._observed = {
            peer: message.clone()
            for peer, message in messages.items()
            if peer not in self._accomplices and bool(torch.isfinite(message).all())
        }

    def forge(self, message: Tensor, peers: tuple[str, ...], round: int) -> Tensor:
        """Return the messages to send to `peers`, float32 [k, m], in place of this peer's true
        `message`, float32 [1, m]. Accomplices get the true one. It also stands in for a victim's
        message that is not known yet.
        """
        if isinstance(self._attack, LabelFlipping) or not peers:
            return message.expand(len(peers), -1)
        current = {peer: self._observed.get(peer, message[0]) for peer in peers}
        victims = [peer for peer in peers if peer not in self._accomplices]
        # The rows of `honest` are the victims, the last round's other neighbours, and this peer.
        rest = [m for peer, m in self._observed.items() if peer not in current]
        honest = torch.stack([*(current[peer] for peer in victims), *rest, message[0]])
        count = len(honest)
        attackers = 1 + len(self._accomplices)
        # Assume a complete graph, in which a victim gives every peer the same weight. The last
        # honest message gets 0, because it is this attacker's true one, which no victim receives.
        weight = 1.0 / (count - 1 + attackers)
        weights = torch.full((len(victims), count), weight)
        weights[:, -1] = 0.0
        attacker_weight = torch.full((len(victims),), attackers * weight)
        known = Knowledge(
            honest, tuple(range(len(victims))), weights, attacker_weight, round, self._number
        )
        forged = dict(zip(victims, self._attack.forge(known), strict=True))
        return torch.stack([forged.get(peer, message[0]) for peer in peers])


def training_data(dataset: Dataset, attack: str) -> Dataset:
    """The data that an attacker trains on: with flipped labels for LabelFlipping."""
    if not isinstance(from_text(attack, where=WHERE), LabelFlipping):
        return dataset
    return replace(dataset, y_train=flip_labels(dataset.y_train, dataset.classes))
