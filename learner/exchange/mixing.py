"""How a peer moves towards its neighbours: own + Σ_j w_j (theirs_j − mine_j), with both messages as
they were sent. The neighbour adds the opposite, so the mean of all models stays the same.

Rules kept here:
- what a message has lost on its way, by rounding, stays with its sender;
- a robust rule or the algorithm may choose other weights;
- messages with NaN or infinity are left out. Their weight is added to this peer's own weight; with
  push-sum it is lost;
- messages are read in pieces. Only a robust rule gets copies of them.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import compress

import torch
from torch import Tensor

from learner.aggregation.mean import Vector, finite_rows, read, stacked, weighted_sum
from learner.aggregation.rules import rule_of
from learner.algorithms.base import Algorithm
from learner.model.fragments import Ranges, replaced, take


@dataclass(frozen=True, slots=True)
class Mixture:
    """The mixed message, float32 [1, m].

    `weights`: the final weight of each received message, None for rules that work coordinate by
    coordinate. `rejected`: the indices of those with NaN or infinity."""

    vector: Tensor
    weights: tuple[float, ...] | None
    rejected: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True)
class Late:
    """The message `theirs`, which was exchanged for the earlier message `mine`, as if it had been
    exchanged for `own`. Its `momentary` values (`Part`) stay as they were sent."""

    theirs: Vector
    mine: Vector
    own: Tensor
    momentary: Ranges

    def __getitem__(self, part: slice) -> Tensor:
        moved = self.own[part] - self.mine[part]
        for kept in self.momentary:
            moved[max(0, kept.start - part.start) : max(0, kept.stop - part.start)] = 0
        return moved.add_(self.theirs[part])


class Law:
    """The mixing of one peer, on the network or in the laboratory."""

    def __init__(self, algorithm: Algorithm) -> None:
        """Raises LearnerError (job) for an invalid robust rule."""
        self._algorithm, job = algorithm, algorithm.settings
        self._rule = rule_of(job) if job.robust.active else None

    def mix(
        self,
        own: Tensor,
        received: Sequence[Vector],
        *,
        own_weight: float,
        weights: Sequence[float],
        round: int,
        seen: Vector | None = None,
        out: Tensor | None = None,
    ) -> Mixture:
        """Mix this peer's message, float32 [m], with the `received` ones. `seen` is this message as
        its receivers have decoded it, if that differs. A plain mean is written to `out`, float32
        [m], which is none of the messages."""
        algorithm, size, whole = self._algorithm, len(own), slice(0, len(own))
        if self._rule is None and not algorithm.reweighs:
            mixed = _mean(own, seen, received, own_weight, weights, out)
            if all(finite_rows(mixed)):  # then all messages are, and were read only once
                return Mixture(mixed, tuple(weights))

        finite = [all(finite_rows(message[whole][None])) for message in received]
        rejected = tuple(row for row, is_finite in enumerate(finite) if not is_finite)
        if not algorithm.traits.pushes:
            own_weight += math.fsum(weights[row] for row in rejected)
        received, weights = list(compress(received, finite)), list(compress(weights, finite))

        if self._rule is not None:
            sent = own if seen is None else seen[whole]
            found = self._rule(sent, stacked(received, size), weights, round)
            mixed = (found.vector if seen is None else found.vector + (own - sent))[None]
            if found.weights is None:
                return Mixture(mixed, None, rejected)
            weights = found.weights
        else:
            if algorithm.reweighs:
                last = slice(size - len(algorithm.scalars), size)
                scalars = torch.stack([read(message, last) for message in (own, *received)])
                row = torch.tensor([[own_weight, *weights]], dtype=torch.float64)
                own_weight, *weights = algorithm.weigh(row, scalars)[0].tolist()
            mixed = _mean(own, seen, received, own_weight, weights, out)
        used = iter(weights)
        return Mixture(mixed, tuple(next(used) if one else 0.0 for one in finite), rejected)


def with_differences(
    mixture: Mixture, compared: Sequence[tuple[float, Vector, Vector]], momentary: Ranges
) -> Mixture:
    """Add weight · (theirs − mine) to a mixture's vector, in place, for each such triple of an idle
    sender (`daemon.job.exchange.idle_peers`). The `momentary` values (`Part`) do not change."""
    assert mixture.weights is not None  # robust rules ignore whether peers are idle
    weights = list(mixture.weights)
    rejected = list(mixture.rejected)
    for weight, theirs, mine in compared:
        step = weighted_sum(mixture.vector.shape[1], [(weight, theirs), (-weight, mine)])
        if not all(finite_rows(step[None])):
            rejected.append(len(weights))
            weights.append(0.0)
            continue
        for kept in momentary:
            step[kept] = 0
        mixture.vector.add_(step)
        weights.append(weight)
    return Mixture(mixture.vector, tuple(weights), tuple(rejected))


def offered(own: Tensor, mixed: Tensor, momentary: Ranges) -> Tensor:
    """The next message of an async peer, float32 [1, m]: the `mixed` models, with the `momentary`
    values of its `own` message."""
    return replaced(mixed, momentary, take(own, momentary)) if momentary else mixed


def _mean(
    own: Tensor,
    seen: Vector | None,
    received: Sequence[Vector],
    own_weight: float,
    weights: Sequence[float],
    out: Tensor | None,
) -> Tensor:
    """A row of W times the messages as sent, plus what the own one has lost: float32 [1, m]."""
    mine: list[tuple[float, Vector]]
    mine = [(own_weight, own)] if seen is None else [(1.0, own), (own_weight - 1, seen)]
    return weighted_sum(len(own), [*mine, *zip(weights, received, strict=True)], out)[None]
