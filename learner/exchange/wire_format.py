"""Converts a message to the bytes that cross the network, and back.

The bytes are the message's fields, one after the other, without a header. A field has its own
codec, or else the one that the job names in `gossip.wire`.

Successive fields with the same codec are encoded together, as one *section*, so one block of int8
can span two fields. For example, with `wire = "int8"`, a model with BatchNorm has an int8 section
for the weights, and an fp32 section for the statistics.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import accumulate

import torch
from torch import Tensor

from learner.aggregation.pieces import Chain, Vector, stacked
from learner.errors import LearnerError
from learner.exchange.codecs import CODECS, Codec, Origin
from learner.job.fields import MODEL
from learner.model.fragments import Fragments
from learner.model.sent_values import SentValues
from learner.protocol.channel import Buffer, Received


class WireFormat:
    """The format of a job's messages, float32 [m] each."""

    def __init__(self, wire: str, part: SentValues, *, seed: int) -> None:
        """`wire` is "fp32", "bf16" or "int8". `part` lists the sent fields, with their ranges."""
        self._values = part.values
        self._seed = seed
        # Each section's codec, and its range in the message.
        self._sections: list[tuple[Codec, slice]] = []
        for field, span in part.spans():
            codec = CODECS[field.codec or wire]
            start = span.start
            if self._sections and self._sections[-1][0] is codec:  # extend the last section
                start = self._sections.pop()[1].start
            self._sections.append((codec, slice(start, span.stop)))
        # The number of bytes of each section.
        self._sizes = [codec.size_bytes(span.stop - span.start) for codec, span in self._sections]
        self.size_bytes = sum(self._sizes)  # of one encoded message
        # Whether encoding rounds no value.
        self.is_exact = all(codec is CODECS["fp32"] for codec, _ in self._sections)

    @classmethod
    def of_model(cls, wire: str, values: int, *, exact: int, seed: int) -> WireFormat:
        """The format of a message that has just one model, in a single fragment. Its last `exact`
        values are buffers, such as BatchNorm statistics, and are not rounded.
        """
        return cls(wire, SentValues.packed(Fragments(1, values - exact, exact), [MODEL]), seed=seed)

    @torch.inference_mode()
    def encode(
        self,
        messages: Tensor | Sequence[Vector],
        *,
        part: int,
        round: int,
        out: memoryview | None = None,
    ) -> memoryview:
        """Encode messages into `out`, or into new memory. Here `part` is the index of the sender's
        part of the data. With `round`, it seeds the random rounding.
        """
        if out is None:
            out = memoryview(bytearray(len(messages) * self.size_bytes))
        origin = Origin(self._seed, part, round)
        for message, data in zip(
            messages, split(out, [self.size_bytes] * len(messages)), strict=True
        ):
            for (codec, span), section in zip(
                self._sections, split(data, self._sizes), strict=True
            ):
                codec.encode(message, span, memoryview(section), origin)
        return out

    def messages(self, payload: Received, count: int) -> list[Vector]:
        """Return the `count` messages in a payload, which are decoded as they are read. Raises
        LearnerError (layout) if its length is wrong."""
        return [self._message(data) for data in split(payload, [self.size_bytes] * count)]

    def decode(self, payload: Received, count: int) -> Tensor:
        """Like `messages`, for a caller that needs them as one tensor, float32 [count, m]."""
        return stacked(self.messages(payload, count), self._values)

    def _message(self, data: Buffer) -> Vector:
        pieces = []
        for (codec, span), section in zip(self._sections, split(data, self._sizes), strict=True):
            count = span.stop - span.start
            pieces.append((count, codec.decode(memoryview(section), count)))
        return pieces[0][1] if len(pieces) == 1 else Chain(pieces)


def split(payload: Received, sizes: Sequence[int]) -> list[Buffer]:
    """Split a payload into views with these sizes in bytes. Raises LearnerError (layout) if its
    length is wrong.
    """
    parts = payload if isinstance(payload, tuple) else (payload,)
    # A single buffer is cut into views. Several buffers must have exactly these sizes already.
    if len(parts) == 1 and len(parts[0]) == sum(sizes):
        view = memoryview(parts[0])
        ends = list(accumulate(sizes))
        return [view[end - size : end] for end, size in zip(ends, sizes, strict=True)]
    if [len(part) for part in parts] != list(sizes):
        raise LearnerError(
            "layout",
            f"{sum(map(len, parts))} bytes arrived where {len(sizes)} vectors of"
            f" {sum(sizes)} bytes belong: the peers' models differ",
        )
    return list(parts)


def inbox_view(
    payload: Received, senders: int, values: int, dtype: torch.dtype = torch.float32
) -> Tensor:
    """Read a payload of raw values, without a codec, as [senders, values]. A single buffer is not
    copied. Raises LearnerError (layout) if its length is wrong."""
    parts = split(payload, [dtype.itemsize * values] * senders)
    if not parts or not values:  # `frombuffer` refuses an empty buffer
        return torch.empty(senders, values, dtype=dtype)
    if not isinstance(payload, tuple):
        return torch.frombuffer(payload, dtype=dtype).view(senders, values)
    return torch.stack([torch.frombuffer(part, dtype=dtype) for part in parts])
