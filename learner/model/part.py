"""Which values of a message travel in a round: all of them, a fragment of each vector, or only the
trained weights.

Rules kept here:
- algorithms make and read whole messages, and know nothing of parts;
- the part follows from the job and the round, so its receivers know it, too;
- values that must arrive exactly are its last ones: averaged buffers, because a variance that was
  rounded to 0 ruins a model, and scalars. Only messages of several vectors that travel whole and
  unrounded keep their own order, which earlier versions expect. Only `coarse` values follow them.
"""

from __future__ import annotations

from dataclasses import dataclass

from torch import Tensor

from learner.model.fragments import Fragments, Ranges, replaced, take


@dataclass(frozen=True, slots=True)
class Part:
    """The `ranges` of a message with `size` values. The last `exact` values in them are exact, the
    first `lead` ones belong to the message's first vector.

    Of a model, the difference of two values as they were sent can be added later on. Not so of the
    values in `momentary`: averaged buffers (a variance could become negative), scalars, and vectors
    that each round makes anew, such as gradients.

    After all of these come `coarse` values, which travel in few bits whatever the job's wire is."""

    ranges: Ranges
    size: int
    exact: int
    lead: int
    momentary: Ranges
    coarse: int = 0

    @classmethod
    def of(
        cls, fragments: Fragments, round: int, *, vectors: int, models: int, scalars: int
    ) -> Part:
        """What a round exchanges of `vectors`, each with these fragments, and the scalars. The
        first `models` of them last from round to round."""
        length = fragments.trained + fragments.fixed + fragments.buffers
        weights: list[slice] = []
        buffers: list[slice] = []
        for piece in fragments.ranges(round):
            are_buffers = piece.start >= fragments.trained + fragments.fixed
            (buffers if are_buffers else weights).append(piece)
        ranges = [
            slice(start + piece.start, start + piece.stop)
            for pieces in (weights, buffers)
            for start in range(0, vectors * length, length)
            for piece in pieces
        ]
        size = vectors * length + scalars
        if scalars:
            ranges.append(slice(size - scalars, size))
        exact, lead = vectors * fragments.exact + scalars, fragments.values - fragments.exact
        values = vectors * lead + exact
        momentary = [slice(models * lead, vectors * lead), slice(values - exact, values)]
        return cls(_joined(ranges), size, exact, lead, _joined(momentary))

    @classmethod
    def whole(cls, fragments: Fragments, *, vectors: int, models: int, scalars: int) -> Part:
        """All values in the message's own order."""
        length = fragments.trained + fragments.fixed + fragments.buffers
        size = vectors * length + scalars
        ends = range(length, size - scalars + 1, length)
        momentary = [slice(models * length, vectors * length), slice(size - scalars, size)]
        momentary += [slice(end - fragments.buffers, end) for end in ends]
        return cls((slice(0, size),), size, scalars, length, _joined(momentary))

    @classmethod
    def with_tracker(cls, fragments: Fragments, *, scalars: int) -> Part:
        """A message that has only what travels: a fragment of the model, scalars, and a coarse
        value for each weight in the fragment."""
        weights = fragments.values - fragments.exact
        size = fragments.values + scalars + weights
        momentary = (slice(weights, size),)
        return cls((slice(0, size),), size, fragments.exact + scalars, weights, momentary, weights)

    @property
    def values(self) -> int:
        """How many values travel."""
        return sum(piece.stop - piece.start for piece in self.ranges)

    @property
    def is_whole(self) -> bool:
        """Whether a message travels as it is."""
        return self.ranges == (slice(0, self.size),)

    def take(self, messages: Tensor) -> Tensor:
        """The part of messages [n, size]: a copy, or the messages themselves if it is whole."""
        return messages if self.is_whole else take(messages, self.ranges)

    def put(self, messages: Tensor, values: Tensor) -> Tensor:
        """Messages [n, size] with other values in this part."""
        return values if self.is_whole else replaced(messages, self.ranges, values)


def _joined(ranges: list[slice]) -> Ranges:
    """The same values with adjacent ranges as one, and without empty ones."""
    joined: list[slice] = []
    for piece in ranges:
        if piece.start == piece.stop:
            continue
        if joined and joined[-1].stop == piece.start:
            joined[-1] = slice(joined[-1].start, piece.stop)
        else:
            joined.append(piece)
    return tuple(joined)
