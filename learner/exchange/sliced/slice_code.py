"""Cuts a model into slices, and encodes the messages about one slice: a change, or a result.

Each part of the model has its share of the weights, from all over the model, and of the buffers.

Rules kept here:
- buffers, such as BatchNorm statistics, and scalars are sent exactly;
- a message that no honest peer would send is invalid, and is left out.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

import msgspec
import numpy
import torch
from numpy.typing import NDArray

from learner.algorithms.joint import JointRound
from learner.algorithms.scaffold_rule import are_possible_scalars
from learner.exchange.level_code import Coded, Decoded, LevelCode
from learner.exchange.planned_messages import finite_floats
from learner.exchange.sliced.tracker_code import MAX_FACTOR, Tracker
from learner.kernels.blocks import CHUNK_VALUES, Block, Blocks, Floats
from learner.kernels.threads import in_threads
from learner.protocol.channel import Buffer

T = TypeVar("T")

# The rows of `SliceMessage.bounds`: the smallest and the largest value of each block's tensor. HELD
# is 1 for a tensor that the turn has left equal to the joint model's, such as a frozen layer.
LOW, HIGH, HELD = range(3)


class Summary(msgspec.Struct, array_like=True, frozen=True):
    """The numbers that a message has beside its vectors. A result has their mean or their sum."""

    has_tracker: float = 0.0  # the two scalars of `scaffold`
    log_norm: float = 0.0
    trackers: int = 0  # how many senders have sent one
    # Whether it has what a sender has learnt during a network split.
    is_from_split: bool = False
    # In a result, on a sample of the weights: the mean square of the senders' distance from their
    # mean, and of that mean.
    spread: float = 0.0
    mean_square: float = 0.0


class _Encoded(msgspec.Struct, array_like=True, frozen=True):
    """A `SliceMessage` as it is sent, in msgpack."""

    changes: Coded
    tracker: tuple[bytes, Coded] | None  # its factors and its rest
    bounds: bytes
    buffers: bytes
    summary: Summary


@dataclass(frozen=True, slots=True)
class SliceMessage:
    """A decoded message. Its vectors are read with the blocks `Slice.own_blocks`."""

    changes: Decoded
    tracker: Tracker | None
    bounds: Floats  # [3, blocks]
    buffers: Floats
    summary: Summary


class Slice:
    """Some `blocks` of the model. They form a vector of their own, in which each is a tensor."""

    def __init__(self, blocks: Sequence[Block], buffers: NDArray[numpy.intp]) -> None:
        self.blocks = blocks
        self.buffers = buffers  # its positions among the model's buffers
        self.own_blocks = Blocks([block.size for block in blocks])
        self.code = LevelCode(self.own_blocks)

    def cut(self, vector: Decoded) -> Decoded:
        """Return this slice of a vector of the whole model."""
        units = [vector.units[block.tensor] for block in self.blocks]
        return Decoded(units, [vector.streams[block.index] for block in self.blocks])

    def cut_tracker(self, tracker: Tracker) -> Tracker:
        """Return this slice of a tracker of the whole model."""
        factors = tracker.factors[[block.index for block in self.blocks]]
        return Tracker(factors, self.cut(tracker.rest))

    def write(self, message: SliceMessage) -> bytes:
        """Encode a message."""
        tracker = None
        if message.tracker is not None:
            tracker = message.tracker.factors.tobytes(), self.code.compress(message.tracker.rest)
        encoded = _Encoded(
            self.code.compress(message.changes),
            tracker,
            message.bounds.tobytes(),
            message.buffers.tobytes(),
            message.summary,
        )
        return msgspec.msgpack.encode(encoded)

    def read_change(self, payload: Buffer) -> SliceMessage | None:
        """Decode a member's change. Return None if it is invalid."""
        if (message := self.read_result(payload)) is None:
            return None
        summary = message.summary
        piece_norm = 0.0
        if message.tracker is not None:
            piece = message.tracker.rest.values(next(iter(self.own_blocks)))
            piece_norm = torch.from_numpy(piece).norm().item()
        is_possible = are_possible_scalars(
            summary.has_tracker, summary.log_norm, piece_norm=piece_norm
        )
        return message if is_possible else None

    def read_result(self, payload: Buffer) -> SliceMessage | None:
        """Decode a reducer's result. Return None if it is invalid."""
        try:
            encoded = msgspec.msgpack.decode(payload, type=_Encoded)
            message = SliceMessage(
                self.code.decode(encoded.changes),
                None if encoded.tracker is None else self._read_tracker(*encoded.tracker),
                finite_floats(encoded.bounds, 3 * len(self.blocks)).reshape(3, -1),
                finite_floats(encoded.buffers, len(self.buffers)),
                encoded.summary,
            )
        # Deeply nested msgpack data cause a RecursionError.
        except (ValueError, msgspec.DecodeError, RecursionError):
            return None
        return message if _is_possible(message.summary) else None

    def _read_tracker(self, factor_bytes: bytes, rest: Coded) -> Tracker:
        """Raises ValueError."""
        factors = finite_floats(factor_bytes, len(self.blocks))
        if (numpy.abs(factors) > MAX_FACTOR).any():
            raise ValueError("a factor is out of range")
        return Tracker(factors, self.code.decode(rest))


def map_messages(
    work: Callable[..., T], slices: Sequence[Slice], *arguments: Sequence[Any]
) -> list[T]:
    """Like `map`, for reading or writing a message about each of `slices`.

    With few members, the threads share the chunks of each message. With many, a message has few
    chunks, so they share the messages.
    """
    chunk_counts = [slice.own_blocks.sizes.sum() / CHUNK_VALUES for slice in slices]
    if sum(chunk_counts) <= 1 or len(slices) <= max(chunk_counts):
        return list(map(work, slices, *arguments))
    return in_threads(work, slices, *arguments)


def _is_possible(summary: Summary) -> bool:
    """These comparisons also refuse NaN."""
    has_scalars = 0 <= summary.has_tracker <= 1 and are_possible_scalars(
        1, summary.log_norm, piece_norm=0.0
    )
    has_sums = 0 <= summary.spread < math.inf and 0 <= summary.mean_square < math.inf
    return has_scalars and has_sums


class Slicing:
    """The slices of one exchange."""

    def __init__(self, round: JointRound, parts: Sequence[int]) -> None:
        """`parts` has the slice of each part."""
        self.parts = parts
        self.code = LevelCode(round.blocks)  # of all slices together
        runs = numpy.searchsorted(round.cuts, round.blocks.starts, "right") - 1
        slice_of_block = numpy.array(parts)[runs % len(parts)]
        buffer_count = round.view.buffer_count
        part_of_buffer = numpy.arange(buffer_count) * len(parts) // max(1, buffer_count)
        slice_of_buffer = numpy.array(parts)[part_of_buffer]
        blocks = list(round.blocks)
        self.slices = [
            Slice(
                [blocks[index] for index in numpy.flatnonzero(slice_of_block == number)],
                numpy.flatnonzero(slice_of_buffer == number),
            )
            for number in range(max(parts) + 1)
        ]
        self._places = {
            block.index: (number, own_block)
            for number, slice in enumerate(self.slices)
            for block, own_block in zip(slice.blocks, slice.own_blocks, strict=True)
        }

    def place_of(self, block: Block) -> tuple[int, Block]:
        """Return the slice of one of the model's blocks, and that block within the slice."""
        return self._places[block.index]
