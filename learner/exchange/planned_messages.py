"""Reads the message of a round with a plan, for the two ways that compress it: slices and copies.

The algorithm's message, which is also the whole form, has these float32 values:

    | weights | buffers | scalars | tracker, only with `scaffold` |
              |<----- exact ----->|

With `scaffold`, the scalars end with "has a tracker" (1 or 0) and the tracker's log norm.

Rules kept here:
- buffers, such as BatchNorm statistics, and scalars are sent exactly;
- sums have the same bits on every processor.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import accumulate, pairwise

import numpy

from learner.aggregation.pieces import Vector, shifted
from learner.algorithms.base import ANY_ROUND
from learner.algorithms.joint import JointRound
from learner.algorithms.views import WholeView
from learner.exchange.level_code import Read
from learner.job.fields import MEAN_GRADIENT, Field
from learner.kernels.blocks import ZEROS, Floats
from learner.kernels.loading import kernels

TRACKER_SHARE = 1 / 3  # the fraction of a message's bits that the tracker gets


class MessageFields:
    """Finds the fields in the messages of one peer's `dpsgd` or `scaffold`."""

    def __init__(self, view: WholeView, round: JointRound) -> None:
        self._view = view
        self._round = round  # cuts the weights into short *blocks*
        self._spans = dict(view.algorithm.part(ANY_ROUND).spans())
        values = view.algorithm.message_values
        self.has_trackers = MEAN_GRADIENT in view.settings.message_fields
        # The range of the buffers and scalars. A tracker is as long as the weights.
        self.exact = slice(
            view.weight_count, values - view.weight_count if self.has_trackers else values
        )

    def weights_in(self, message: Vector) -> Read:
        """Return a function that reads a block of the weights in a message, without a copy."""
        sizes = (part.stop - part.start for part in self._view.weight_ranges)
        spans = pairwise(accumulate(sizes, initial=0))
        views = self._round.blocks.views(*(message[start:stop][None] for start, stop in spans))
        return lambda block: views[block.index]

    def exact_of(self, message: Vector) -> Floats:
        """Return a message's buffers and scalars."""
        is_empty = self.exact.start == self.exact.stop
        return ZEROS[:0] if is_empty else message[self.exact].numpy().copy()

    def exact_field(self, exact: Floats, field: Field) -> Floats:
        """Return one field of a message's buffers and scalars."""
        return exact[shifted(self._spans[field], -self.exact.start)]


def by_block(vector: Vector, start: int = 0) -> Read:
    """Return a function that reads a block of a vector, counting from the index `start`."""
    return lambda block: vector[shifted(block.part, start)].numpy()


def weighted_sum(terms: Iterable[tuple[float, Floats]], size: int) -> Floats:
    """Sum share · values over the terms, in their order."""
    total = numpy.zeros(size, numpy.float32)
    for share, values in terms:
        kernels.add_scaled(total, values, share)
    return total


def finite_floats(data: bytes, count: int) -> Floats:
    """Parse exactly `count` finite float32 numbers. Raises ValueError."""
    values = numpy.frombuffer(data, dtype="<f4").copy()
    if len(values) != count or not numpy.isfinite(values).all():
        raise ValueError("not the finite numbers of this model")
    return values
