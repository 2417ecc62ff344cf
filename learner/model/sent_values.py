"""Selects the values of an algorithm's message that a round sends.

A message has one or more vectors of the model's length, followed by scalars. A round sends all its
values, or one fragment of each vector, or only the trained weights. The sent values are a sequence
of fields (`learner.job.fields`), whose kinds decide how they are encoded.

Rules kept here:
- `Algorithm.local` and `mix` make and read whole messages, and know nothing of this selection;
- the selection follows from the job and the round, so the receivers know it, too;
- a vector's averaged buffers are a field of their own, which is exact: it is never rounded;
- the order of the fields is part of the protocol.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from torch import Tensor

from learner.job.fields import MEAN_GRADIENT, Field, Kind, exact
from learner.model.fragments import Fragments, Ranges, replaced, take

BUFFERS = exact("buffers")


@dataclass(frozen=True, slots=True)
class SentValues:
    """Which values of a message are sent, and as which fields."""

    ranges: Ranges  # where the sent values are in the whole message
    size: int  # the length of the whole message
    fields: tuple[tuple[Field, int], ...]  # each field that is sent, with its number of values
    # How many sent values, from the start, belong to the first vector, which is usually the model.
    # The consensus distance is measured on these.
    lead: int

    @classmethod
    def of(cls, fragments: Fragments, round: int, fields: Sequence[Field]) -> SentValues:
        """Select a round's fragment of each vector, for a job that rounds values or omits some.

        For a model and a tracker, the order is: the model's weights, the tracker's weights, the
        model's buffers, the tracker's buffers, and then the scalars.
        """
        # Among an algorithm's fields, the EXACT ones are the scalars.
        vectors = [field for field in fields if field.kind is not Kind.EXACT]
        scalars = fields[len(vectors) :]
        length = fragments.trained + fragments.fixed + fragments.buffers
        weights: list[slice] = []
        buffers: list[slice] = []
        for piece in fragments.ranges(round):
            are_buffers = piece.start >= fragments.trained + fragments.fixed
            (buffers if are_buffers else weights).append(piece)
        ranges = [
            slice(start + piece.start, start + piece.stop)
            for pieces in (weights, buffers)
            for start in range(0, len(vectors) * length, length)
            for piece in pieces
        ]
        size = len(vectors) * length + len(scalars)
        ranges.append(slice(size - len(scalars), size))
        lead = fragments.values - fragments.exact  # the values of a fragment, without its buffers
        sized = [(field, lead) for field in vectors]
        sized.append((BUFFERS, len(vectors) * fragments.exact))
        sized += [(field, 1) for field in scalars]
        return cls(_joined(ranges), size, tuple(sized), lead)

    @classmethod
    def whole(cls, fragments: Fragments, fields: Sequence[Field]) -> SentValues:
        """Select all values in the message's own order, for a job that sends them in float32."""
        weights = fragments.trained + fragments.fixed
        sized = []
        for field in fields:
            if field.kind is Kind.EXACT:
                sized.append((field, 1))
            else:
                sized += [(field, weights), (BUFFERS, fragments.buffers)]
        return cls._of_all(sized, lead=weights + fragments.buffers)

    @classmethod
    def packed(cls, fragments: Fragments, fields: Sequence[Field]) -> SentValues:
        """Describe a message that already has only the values to send, as that of `scaffold`. Only
        its first vector, the model, has buffers.
        """
        weights = fragments.values - fragments.exact
        sized = [(field, 1 if field.kind is Kind.EXACT else weights) for field in fields]
        sized.insert(1, (BUFFERS, fragments.exact))
        return cls._of_all(sized, lead=weights)

    @classmethod
    def _of_all(cls, fields: Sequence[tuple[Field, int]], *, lead: int) -> SentValues:
        size = sum(count for _, count in fields)
        return cls((slice(0, size),), size, tuple(fields), lead)

    def spans(self) -> Iterator[tuple[Field, slice]]:
        """Yield each field that is not empty, with its position among the sent values."""
        start = 0
        for field, count in self.fields:
            if count:
                yield field, slice(start, start + count)
            start += count

    @property
    def exact(self) -> int:
        """How many values are never rounded."""
        return sum(count for field, count in self.fields if field.kind is Kind.EXACT)

    @property
    def not_additive(self) -> Ranges:
        """The sent values that must be averaged as they were sent, such as gradients or buffers.
        The others (`Kind.STATE`) last from round to round, so their changes can be added later.
        """
        return _joined([span for field, span in self.spans() if field.kind is not Kind.STATE])

    @property
    def int8_count(self) -> int:
        """How many values are always sent as int8: scaffold's mean gradient, at the end."""
        return sum(count for field, count in self.fields if field == MEAN_GRADIENT)

    @property
    def values(self) -> int:
        """How many values travel."""
        return sum(piece.stop - piece.start for piece in self.ranges)

    @property
    def is_whole(self) -> bool:
        """Whether a message travels as it is."""
        return self.ranges == (slice(0, self.size),)

    def take(self, messages: Tensor) -> Tensor:
        """Copy the sent values out of messages [n, size]. Whole messages are not copied."""
        return messages if self.is_whole else take(messages, self.ranges)

    def put(self, messages: Tensor, values: Tensor) -> Tensor:
        """Return messages [n, size] in which the sent values are replaced by `values`."""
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
