"""Simulates Byzantine peers: which peers attack, and what the honest peers receive from them.

An attacker sends forged messages (`learner.attacks`) to its honest neighbours, its victims.

Rules kept here:
- an attacker knows all honest messages of the round before it sends its own (the worst case);
- `Liars.peers` are peers of the graph, which train and mix like the others. `Liars.each` is the
  number of added attackers, which have the numbers −1, −2, …;
- a victim weighs an added attacker like an honest neighbour that has the victim's degree.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

import torch
from torch import Tensor

from learner.attacks.attack import Attack, Knowledge
from learner.attacks.build import from_text
from learner.attacks.common import flip_labels
from learner.data.dataset import Dataset
from learner.data.disk.readers import select
from learner.errors import LearnerError
from learner.job.byzantine.attacks import LABEL_FLIPPING
from learner.lab.weights import Round
from learner.schema import setting

HONEST = "none"  # the value of `Liars.attack` if no peer attacks


@dataclass(frozen=True, slots=True)
class Liars:
    """The Byzantine peers and their attack."""

    attack: str = setting(HONEST, "NAME or NAME:key=value,… (gossipd manual robustness), or none")
    parameters: dict[str, Any] = setting({}, "more parameters of the attack, such as tables")
    each: int = setting(
        0, "Byzantine neighbours added to each honest peer, outside the graph", minimum=0,
        maximum=1_000,
    )  # fmt: skip
    peers: tuple[int, ...] = setting((), "peers of the graph that lie (from 0)")

    @property
    def active(self) -> bool:
        return self.attack != HONEST and bool(self.each or self.peers)

    @property
    def flip_labels(self) -> bool:
        """Whether the attackers train on flipped labels, instead of forging their messages."""
        return self.active and self.attack.partition(":")[0].strip() == LABEL_FLIPPING

    def build_attack(self) -> Attack:
        """Build the attack that these settings name. Raises LearnerError (job)."""
        return from_text(self.attack, self.parameters, where="liars.attack")

    def check(self, count: int) -> None:
        """Raise LearnerError (job) if these settings are impossible with the peers 0 … count−1."""
        if wrong := sorted(peer for peer in self.peers if not 0 <= peer < count):
            raise LearnerError(
                "job", f"liars.peers: {wrong} are not peers; there are 0 … {count - 1}"
            )
        if len(set(self.peers)) >= count:
            raise LearnerError("job", "liars.peers: all peers lie; leave some honest")
        if self.attack != HONEST:
            self.build_attack()
        if self.flip_labels and self.each:
            raise LearnerError(
                "job", "liars.each: LabelFlipping needs training data, which added liars do not"
                " have; list peers of the graph in liars.peers",
            )  # fmt: skip


class Inboxes:
    """Computes each peer's *inbox*: the messages that it receives in a round, forged or honest."""

    def __init__(self, liars: Liars, count: int) -> None:
        self._liars = liars
        self._attackers = set(liars.peers) if liars.active else set()
        self._each = liars.each if liars.active else 0
        self._attack = liars.build_attack() if liars.active and not liars.flip_labels else None
        self.honest = [peer for peer in range(count) if peer not in self._attackers]

    def of(
        self, messages: Tensor, full: Round, remaining: Round, number: int, present: Sequence[int]
    ) -> dict[int, tuple[Tensor, list[float]]]:
        """Return each present peer's inbox: k messages, float32 [k, m], and their weights.

        `messages` has the true messages of all peers, float32 [n, m]. `full` has the round's
        weights without network faults, and `remaining` has them without the exchanges that failed.
        `number` is the round's number.
        """
        forged = self._forged(messages, full, number, present)
        inboxes = {}
        for peer in present:
            row = remaining.rows[peer]
            inbox = [forged.get((other, peer), messages[other]) for other in row]
            weights = list(row.values())
            has_lost_all_exchanges = bool(full.rows[peer]) and not row
            # A peer that misses all its exchanges misses those with added attackers too.
            if peer not in self._attackers and not has_lost_all_exchanges:
                inbox += [forged[-1 - extra, peer] for extra in range(self._each)]
                weights += [self._weight(full, peer)] * self._each
            received = torch.stack(inbox) if inbox else messages[:0]
            inboxes[peer] = received, weights
        return inboxes

    def _weight(self, full: Round, peer: int) -> float:
        """Return the weight that the victim `peer` gives to each added attacker."""
        if full.extra:  # set only if the job weighs the peers by their numbers of records
            return full.extra[peer]
        return 1 / (1 + len(full.rows[peer]) + self._each)

    def _forged(
        self, messages: Tensor, full: Round, number: int, present: Sequence[int]
    ) -> dict[tuple[int, int], Tensor]:
        """Return the forged messages, by (attacker, victim)."""
        if self._attack is None:
            return {}
        present_set = set(present)
        honest = [peer for peer in self.honest if peer in present_set]
        added = list(range(-1, -1 - self._each, -1))
        full_knowledge = self._knowledge(messages[honest], full, honest, number)
        forged: dict[tuple[int, int], Tensor] = {}
        # Attackers with the same victims send the same messages, unless the attack `varies` from
        # one attacker to the next.
        forged_by_victims: dict[tuple[int, ...], list[Tensor]] = {}
        for attacker in [*added, *sorted(self._attackers & present_set)]:
            # A victim is identified by its index in `honest`, which is its row in `Knowledge`. All
            # honest peers are victims of an added attacker.
            rows = [
                row
                for row, peer in enumerate(honest)
                if attacker < 0 or attacker in full.rows[peer]
            ]
            victims = tuple(rows)
            if rows and (self._attack.varies or victims not in forged_by_victims):
                knowledge = replace(
                    full_knowledge,
                    victims=victims,
                    weights=full_knowledge.weights[rows],
                    attacker_weight=full_knowledge.attacker_weight[rows],
                    attacker=attacker,
                )
                forged_by_victims[victims] = list(self._attack.forge(knowledge))
            for row, message in zip(rows, forged_by_victims.get(victims, ()), strict=True):
                forged[attacker, honest[row]] = message
        return forged

    def _knowledge(
        self, messages: Tensor, full: Round, honest: list[int], number: int
    ) -> Knowledge:
        """Collect what an attacker knows, as if all honest peers were its victims: the weights
        among them, and the total weight that each gives to attackers."""
        rows = {peer: row for row, peer in enumerate(honest)}
        weights = torch.zeros(len(honest), len(honest))
        attacker_weight = torch.zeros(len(honest))
        for peer, row in rows.items():
            for other, weight in full.rows[peer].items():
                if other in rows:
                    weights[row, rows[other]] = weight
                elif other in self._attackers:
                    attacker_weight[row] += weight
            attacker_weight[row] += self._each * self._weight(full, peer)
            weights[row, row] = 1 - weights[row].sum() - attacker_weight[row]
        return Knowledge(messages, tuple(rows.values()), weights, attacker_weight, number)


def with_flipped_labels(
    dataset: Dataset, parts: Sequence[Tensor], attackers: Sequence[int]
) -> tuple[Dataset, list[Tensor]]:
    """Return a data set in which the attackers have flipped labels, and each peer's indices in it.

    The attackers' samples are appended as copies, with each label y replaced by classes − 1 − y.
    `parts` has the indices of each peer's samples in the original data set.
    """
    indices = [torch.arange(len(dataset.y_train))]
    y = [dataset.y_train]
    new_parts = list(parts)
    end = len(dataset.y_train)
    for peer in sorted(set(attackers)):
        own_part = parts[peer]
        indices.append(own_part)
        y.append(flip_labels(dataset.y_train[own_part], dataset.classes))
        new_parts[peer] = torch.arange(end, end + len(own_part))
        end += len(own_part)
    x = select(dataset.x_train, torch.cat(indices))
    return replace(dataset, x_train=x, y_train=torch.cat(y)), new_parts
