"""Computes a peer's weighted average with its neighbours' messages (*mixing*).

A *message* is the vector that a peer sends in a round, usually its model. The result is own + Σ_j
w_j (theirs_j − mine_j). Here `own` is this peer's exact message. `mine` and `theirs` are the
messages as they were sent, perhaps rounded or older. Each neighbour adds the opposite difference,
so the mean of all models stays the same.

Rules kept here:
- the rounding error of an encoded message stays in its sender's model;
- a *robust rule*, which resists Byzantine peers, or the algorithm may choose other weights;
- messages with NaN or infinity are left out. Their weight is added to this peer's own weight; with
  push-sum it is lost;
- the average is computed lazily, when a slice of it is read (`learner.aggregation.pieces`). Only a
  robust rule gets copies of the messages.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import compress

import torch
from torch import Tensor

from learner.aggregation.pieces import Vector, WeightedSum, dense, stacked
from learner.aggregation.rules import rule_of
from learner.algorithms.base import Algorithm
from learner.exchange.codecs import is_finite
from learner.model.fragments import Ranges, replaced, take


@dataclass(frozen=True, slots=True)
class Mixture:
    """The result of mixing."""

    vector: Vector  # the mixed message, float32 [m]
    # The final weight of each received message. None for robust rules that give no weights, such as
    # the median or a user's rule.
    weights: tuple[float, ...] | None
    rejected: tuple[int, ...] = ()  # the indices of received messages with NaN or infinity


@dataclass(frozen=True, slots=True)
class Difference:
    """The lazy difference `later` − `earlier` of two messages."""

    later: Vector
    earlier: Vector
    not_additive: Ranges  # where a difference has no meaning, as for BatchNorm statistics; it is 0

    def __getitem__(self, part: slice) -> Tensor:
        change = self.later[part] - self.earlier[part]
        for span in self.not_additive:
            change[max(0, span.start - part.start) : max(0, span.stop - part.start)] = 0
        return change


def as_if_current(theirs: Vector, *, mine: Vector, own: Vector, not_additive: Ranges) -> Vector:
    """Shift a neighbour's message by the progress of this peer's model, from the earlier message
    `mine` to the current one, `own`."""
    return WeightedSum([(1.0, Difference(own, mine, not_additive)), (1.0, theirs)])


class Mixer:
    """The mixing of one peer, on the network or in the laboratory."""

    def __init__(self, algorithm: Algorithm, size: int) -> None:
        """A message has `size` values. Raises LearnerError (job) for an invalid robust rule."""
        job = algorithm.settings
        self._algorithm = algorithm
        self._rule = rule_of(job) if job.robust.active else None
        self._size = size

    def mix(
        self,
        own: Vector,
        received: Sequence[Vector],
        *,
        own_weight: float,
        weights: Sequence[float],
        round: int,
        seen: Vector | None = None,
    ) -> Mixture:
        """Mix this peer's message `own` with the `received` messages. `seen` is this peer's message
        as its receivers have decoded it, or None if the encoding is exact.
        """
        algorithm = self._algorithm
        size = self._size
        finite = [is_finite(message, size) for message in received]
        rejected = tuple(row for row, is_kept in enumerate(finite) if not is_kept)
        if not algorithm.traits.pushes:  # with push-sum, the weight is lost
            own_weight += math.fsum(weights[row] for row in rejected)
        received = list(compress(received, finite))
        weights = list(compress(weights, finite))

        mixed: Vector
        if self._rule is not None:
            # The rule compares the messages as they were sent. Add the own rounding error after it.
            sent = dense(own if seen is None else seen, size)
            robust = self._rule(sent, stacked(received, size), weights, round)
            mixed = robust.vector if seen is None else robust.vector + (dense(own, size) - sent)
            if robust.weights is None:
                return Mixture(mixed, None, rejected)
            weights = robust.weights
        else:
            # The algorithm may choose weights by the *scalars*, the last numbers of each message.
            if algorithm.reweighs:
                scalars_span = slice(size - len(algorithm.scalars), size)
                scalars = torch.stack([message[scalars_span] for message in (own, *received)])
                row = torch.tensor([[own_weight, *weights]], dtype=torch.float64)
                own_weight, *weights = algorithm.weigh(row, scalars)[0].tolist()
            # own + Σ w_j (theirs_j − seen), where Σ w_j = 1 − own_weight.
            own_terms = (
                [(own_weight, own)] if seen is None else [(1.0, own), (own_weight - 1, seen)]
            )
            mixed = WeightedSum([*own_terms, *zip(weights, received, strict=True)])
        # Report a weight for every received message, with 0 for the rejected ones.
        used = iter(weights)
        return Mixture(mixed, tuple(next(used) if is_kept else 0.0 for is_kept in finite), rejected)


def with_step(mixture: Mixture, step: Vector, weight: float = 1.0) -> Mixture:
    """Add `weight` times `step` to a mixture, in addition to the weights that sum to 1."""
    return replace(mixture, vector=WeightedSum([(1.0, mixture.vector), (weight, step)]))


def with_sender(mixture: Mixture, step: Vector, weight: float, size: int) -> Mixture:
    """Add the difference to an idle sender, a neighbour that is not training
    (`daemon.job.exchange.idle_peers`). If the difference is not finite, record it as rejected.
    """
    assert mixture.weights is not None  # robust rules ignore whether peers are idle
    if not is_finite(step, size):
        rejected = (*mixture.rejected, len(mixture.weights))
        return Mixture(mixture.vector, (*mixture.weights, 0.0), rejected)
    return replace(with_step(mixture, step, weight), weights=(*mixture.weights, weight))


def offered(own: Tensor, mixed: Tensor, not_additive: Ranges) -> Tensor:
    """Build the next message of an async peer, float32 [1, m]: the `mixed` vector, but with the
    values of its `own` message in the ranges `not_additive`.
    """
    return replaced(mixed, not_additive, take(own, not_additive)) if not_additive else mixed
