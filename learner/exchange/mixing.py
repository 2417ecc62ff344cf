"""Mixes a peer's message with its partners' messages.

The result is own + Σ_j w_j (theirs_j − mine_j). Here `own` is this peer's exact message. `theirs`
and `mine` are the two messages that the peers have exchanged: `mine` may be rounded (`seen`), or
older than `own`. Each partner adds the opposite difference, so the mean of all models stays the
same.

Rules kept here:
- the rounding error of an encoded message stays in its sender's model;
- a robust rule or the algorithm may choose other weights;
- messages with NaN or infinity are left out. Their weight is added to this peer's own weight; with
  push-sum it is lost;
- the average is computed lazily, when a piece of it is read (`learner.aggregation.pieces`). Only a
  robust rule gets copies of the messages.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import compress

import torch
from torch import Tensor

from learner.aggregation.mean import check_weights, consensus_distance
from learner.aggregation.pieces import Vector, WeightedSum, dense, stacked
from learner.aggregation.rules import rule_of
from learner.algorithms.base import Algorithm
from learner.exchange.codecs import is_finite
from learner.exchange.interface import NO_PAYLOAD, Average
from learner.model.fragments import Ranges, replaced, take
from learner.protocol.rounds import Mix


@dataclass(frozen=True, slots=True)
class Sent:
    """This peer's message in the current round."""

    message: Vector  # float32 [m]
    seen: Vector | None = None  # the message as its receivers decode it; None if that is exact
    payload: memoryview = NO_PAYLOAD

    @property
    def lasting(self) -> Vector:
        """The message in a form that stays the same when the model changes.

        A message that is not a tensor is computed lazily from the model, and would change with it.
        `seen` then replaces it, because that is read from the encoded bytes.
        """
        return self.message if self.seen is None or isinstance(self.message, Tensor) else self.seen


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
    """Return theirs + own − mine: a neighbour's message plus this peer's progress since `mine`.
    Averaging `own` with that adds w · (theirs − mine), and so keeps that progress."""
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
        """Mix this peer's message `own` with the `received` messages. For `seen`, see `Sent`."""
        algorithm = self._algorithm
        size = self._size
        finite = [is_finite(message, size) for message in received]
        rejected = tuple(row for row, is_kept in enumerate(finite) if not is_kept)
        if not algorithm.traits.pushes:  # not push-sum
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
                return Mixture(mixed, weights=None, rejected=rejected)
            weights = robust.weights
        else:
            # The algorithm may choose weights by the scalars, the last numbers of each message.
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

    def average(
        self,
        command: Mix,
        own: Vector,
        received: Mapping[str, Vector],
        *,
        seen: Vector | None = None,
    ) -> Average[Vector]:
        """Do `mix` for these senders, with their weights in `command`. Raises LearnerError."""
        given = {other.sender: other.weight for other in command.others}
        row = [given[sender] for sender in received]
        check_weights(command.own.weight, row, push=self._algorithm.traits.pushes)
        mixture = self.mix(
            own,
            list(received.values()),
            own_weight=command.own.weight,
            weights=row,
            round=command.round,
            seen=seen,
        )
        weights = (
            None if mixture.weights is None else dict(zip(received, mixture.weights, strict=True))
        )
        rejected = tuple(list(received)[index] for index in mixture.rejected)
        return Average(mixture.vector, weights, rejected, distance=None, model_of=received.get)

    def with_distance(
        self, average: Average[Vector], own: Vector, received: Mapping[str, Vector]
    ) -> Average[Vector]:
        """Add the consensus distance of the models in the accepted messages."""
        senders = [sender for sender in received if sender not in average.rejected]
        # A model to which the robust rule gave no weight may be forged.
        if self._rule is not None and average.weights is not None:
            senders = [sender for sender in senders if average.weights[sender] > 0]
        messages = [own, *(received[sender] for sender in senders)]
        algorithm = self._algorithm
        layout = algorithm.part(1)  # describes the values that a round sends
        # If the algorithm only averages models, or a round sends only a part of the message, then
        # the first `lead` values are the model's weights.
        if algorithm.only_averages or not layout.is_whole:
            return replace(average, distance=consensus_distance(messages, layout.lead))
        # From any other message, the algorithm must compute the model.
        models = [algorithm.models(message[slice(0, layout.size)][None])[0] for message in messages]
        return replace(average, distance=consensus_distance(models, len(models[0])))


def with_step(mixed: Vector, step: Vector, weight: float = 1.0) -> Vector:
    """Add `weight` times `step` to a mean, in addition to the weights that sum to 1."""
    return WeightedSum([(1.0, mixed), (weight, step)])


def offered(own: Tensor, mixed: Tensor, not_additive: Ranges) -> Tensor:
    """Build an async peer's next message, float32 [1, m]. It is `mixed`, except in the ranges
    `not_additive`, where it keeps the values of `own`."""
    return replaced(mixed, not_additive, take(own, not_additive)) if not_additive else mixed
