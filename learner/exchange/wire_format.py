"""Messages as they cross the network, by the job's `gossip.wire`: float32, bfloat16, or eight-bit
integers in blocks.

Rules kept here:
- all peers compute with the values as they were sent. A peer adds back what its own message has
  lost by rounding, so the mean of all models stays the same;
- int8 rounds up or down at random, which has no bias (QSGD: Alistarh et al., NeurIPS 2017). The
  random numbers follow from the seed, the peer's part and the round;
- the `coarse` values at the end of a message (`learner.model.part`) are int8 in every job.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import accumulate

import torch
from torch import Tensor
from torch.nn.functional import pad

from learner import seeds
from learner.aggregation.mean import Vector, read, stacked
from learner.errors import LearnerError
from learner.model.part import Part
from learner.protocol.channel import Buffer, Received

BLOCK = 256  # values that share a scale in int8


class WireFormat:
    """The format of a job's messages, float32 [m] each."""

    def __init__(self, kind: str, values: int, *, exact: int, seed: int) -> None:
        """`kind` is "fp32", "bf16" or "int8"; `values` is m. The last `exact` values are always
        float32: averaged buffers, because a variance that is rounded to 0 ruins a model."""
        self._kind, self._values, self._seed = kind, values, seed
        self._rounded = values if kind == "fp32" else values - exact

    @property
    def is_exact(self) -> bool:
        """Whether messages arrive as they are."""
        return self._kind == "fp32"

    @property
    def size_bytes(self) -> int:
        """The size of an encoded message."""
        return self._rounded_bytes + 4 * (self._values - self._rounded)

    @property
    def _rounded_bytes(self) -> int:
        blocks = -(-self._rounded // BLOCK)
        return {
            "fp32": 4 * self._rounded,
            "bf16": 2 * self._rounded,
            "int8": (BLOCK + 4) * blocks,  # with a float32 scale each
        }[self._kind]

    def encode(self, messages: Tensor, *, part: int, round: int) -> memoryview:
        """Messages float32 [n, m]; fp32 without a copy."""
        return self.as_bytes(messages, part=part, round=round).numpy().data.cast("B")

    def as_bytes(self, messages: Tensor, *, part: int, round: int) -> Tensor:
        """The same as uint8 [n, size_bytes]."""
        if self.is_exact:
            return messages.contiguous().view(torch.uint8)
        rounded, exact = messages[:, : self._rounded], messages[:, self._rounded :]
        if self._kind == "bf16":
            short = rounded.to(torch.bfloat16).contiguous().view(torch.uint8)
        else:
            short = _to_int8(rounded, seeds.generator(self._seed, part, f"wire {round}"))
        if not exact.numel():
            return short
        return torch.cat([short, exact.contiguous().view(torch.uint8)], 1)

    def decode(self, payload: Received, count: int) -> Tensor:
        """A copy of the `count` messages in a payload, float32 [count, m]. Raises LearnerError
        (layout) if its length is wrong."""
        return stacked(self.messages(payload, count), self._values)

    def messages(self, payload: Received, count: int) -> list[Vector]:
        """The same, each to be read in pieces: a whole model in float32 would take more memory and
        time than to mix it."""
        parts = split(payload, [self.size_bytes] * count)
        if self.is_exact:
            return [torch.frombuffer(part, dtype=torch.float32) for part in parts]
        return [Encoded(self, torch.frombuffer(part, dtype=torch.uint8)) for part in parts]

    def read(self, encoded: Tensor, start: int, stop: int) -> Tensor:
        """The values from `start`, a multiple of BLOCK, to `stop` of a message, uint8 [size_bytes],
        as float32 [stop - start]."""
        end = min(stop, self._rounded)
        if self._kind == "bf16":
            values = encoded[2 * start : 2 * end].view(torch.bfloat16).float()
        else:
            values = self._read_int8(encoded, start, end)
        if stop <= self._rounded:
            return values
        exact = encoded[self._rounded_bytes :][4 * max(0, start - self._rounded) :]
        # Copied, because a float32 cannot be viewed at every offset.
        return torch.cat([values, exact.clone().view(torch.float32)[: stop - max(end, start)]])

    def _read_int8(self, encoded: Tensor, start: int, end: int) -> Tensor:
        first, last = start // BLOCK, -(-end // BLOCK)
        all_blocks = -(-self._rounded // BLOCK)
        integers = encoded[BLOCK * first : BLOCK * last].view(torch.int8).view(-1, BLOCK)
        scales = encoded[BLOCK * all_blocks + 4 * first : BLOCK * all_blocks + 4 * last]
        values = integers * scales.clone().view(torch.float32)[:, None]
        return values.flatten()[: max(0, end - start)]


class Encoded:
    """A shortened message, of which pieces are read."""

    def __init__(self, wire: WireFormat, data: Tensor) -> None:
        self._wire, self._data = wire, data

    def __getitem__(self, part: slice) -> Tensor:
        return self._wire.read(self._data, part.start, part.stop)


class WithCoarseEnd:
    """The format of messages whose last values are int8. Its methods are those of WireFormat."""

    is_exact = False

    def __init__(self, kind: str, part: Part, *, seed: int) -> None:
        self._values = part.values
        self._border = part.values - part.coarse
        self._first = WireFormat(kind, self._border, exact=part.exact, seed=seed)
        self._last = WireFormat("int8", part.coarse, exact=0, seed=seed + 1)
        self.size_bytes = self._first.size_bytes + self._last.size_bytes

    def encode(self, messages: Tensor, *, part: int, round: int) -> memoryview:
        first = self._first.as_bytes(messages[:, : self._border], part=part, round=round)
        last = self._last.as_bytes(messages[:, self._border :], part=part, round=round)
        return torch.cat([first, last], 1).numpy().data.cast("B")

    def decode(self, payload: Received, count: int) -> Tensor:
        return stacked(self.messages(payload, count), self._values)

    def messages(self, payload: Received, count: int) -> list[Vector]:
        border_bytes = self._first.size_bytes
        vectors: list[Vector] = []
        for data in split(payload, [self.size_bytes] * count):
            message = memoryview(data)
            (first,) = self._first.messages(message[:border_bytes], 1)
            (last,) = self._last.messages(message[border_bytes:], 1)
            vectors.append(Concatenated(first, last, self._border))
        return vectors


@dataclass(frozen=True, slots=True)
class Concatenated:
    """A message of two parts, of which the `first` has `border` values."""

    first: Vector
    last: Vector
    border: int

    def __getitem__(self, part: slice) -> Tensor:
        if part.stop <= self.border:
            return self.first[part]
        last = read(self.last, slice(max(0, part.start - self.border), part.stop - self.border))
        if part.start >= self.border:
            return last
        return torch.cat([self.first[slice(part.start, self.border)], last])


def format_of(kind: str, part: Part, *, seed: int) -> WireFormat | WithCoarseEnd:
    """Return the format in which this part of each message travels."""
    if part.coarse:
        return WithCoarseEnd(kind, part, seed=seed)
    return WireFormat(kind, part.values, exact=part.exact, seed=seed)


def split(payload: Received, sizes: Sequence[int]) -> list[Buffer]:
    """The vectors in a payload, which have these sizes in bytes, without a copy. Raises
    LearnerError (layout) if its length is wrong."""
    parts = payload if isinstance(payload, tuple) else (payload,)
    if len(parts) == 1 and len(parts[0]) == sum(sizes):
        view, ends = memoryview(parts[0]), list(accumulate(sizes))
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
    """The payload as [senders, values] of type `dtype`, without a copy if it is in one part. Raises
    LearnerError (layout) if its length is wrong."""
    parts = split(payload, [dtype.itemsize * values] * senders)
    if not parts or not values:
        return torch.empty(senders, values, dtype=dtype)
    if not isinstance(payload, tuple):
        return torch.frombuffer(payload, dtype=dtype).view(senders, values)
    return torch.stack([torch.frombuffer(part, dtype=dtype) for part in parts])


def _to_int8(x: Tensor, generator: torch.Generator) -> Tensor:
    """uint8 [n, 260 · blocks]: for each row the integers of all blocks, then their scales."""
    blocks = pad(x, (0, -x.shape[1] % BLOCK)).view(len(x), -1, BLOCK)
    scales = blocks.abs().amax(2, keepdim=True).clamp_min(torch.finfo(torch.float32).tiny) / 127
    noise = torch.rand(blocks.shape, generator=generator)
    integers = (blocks / scales + noise).floor().clamp(-127, 127).to(torch.int8)
    return torch.cat([integers.flatten(1).view(torch.uint8), scales[..., 0].view(torch.uint8)], 1)
