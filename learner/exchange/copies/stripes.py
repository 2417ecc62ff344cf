"""Spends few bits on a part of the weights, instead of spreading them over all weights.

Theory of operation. A peer among neighbours moves its weights towards their copies, and that move
is in its next message. So each compression error comes back as further changes to compress, with
2 to 5 times its energy, depending on the graph. The errors die out only if compression loses less
than a fifth of a change's energy. `level_code` loses 11 % at 2 bits, but 40 % at 1.2 bits and 60 %
at 0.8. With so few bits it may also send nothing of a tensor whose changes are all equally large.

So each value that is sent gets at least MIN_BITS. With fewer bits for each weight, a message has
only a *stripe*: every second, fourth, eighth … weight, and the next ones in the next round. Each
weight then has longer turns, as in Streaming DiLoCo (Douillard et al., 2025).

For example, with 0.6 bits a weight, round 9 sends the weights 1, 5, 9, … with 2.4 bits each.

Rules kept here:
- the strides are powers of two. So of two stripes of one round, one contains the other, and
  neighbours with different bits can mix the thinner one;
- a stripe has at least one value of each block.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass

import numpy

from learner.exchange.level_code import Coded, Decoded, LevelCode, Read
from learner.kernels.blocks import Block, Blocks, Floats
from learner.protocol.channel import Buffer

MIN_BITS = 2.0  # for each value that is sent
MAX_STRIDE = 1 << 16
HEADER = struct.Struct("<II")  # a stripe's stride and offset, before the rest of a message


@dataclass(frozen=True, slots=True)
class Stripe:
    """Each block's weights at `offset`, `offset + stride`, …. The default has all weights."""

    stride: int = 1
    offset: int = 0

    @classmethod
    def of_round(cls, round: int, bits: float) -> Stripe:
        """Return the widest stripe whose values get MIN_BITS, if all weights have `bits` each."""
        stride = 1
        while stride * bits < MIN_BITS and stride < MAX_STRIDE:
            stride *= 2
        return cls(stride, round % stride)

    @classmethod
    def parse(cls, payload: Buffer) -> Stripe | None:
        """Read the beginning of a message. Return None if it is no stripe."""
        if len(payload) < HEADER.size:
            return None
        stride, offset = HEADER.unpack_from(payload)
        is_valid = stride.bit_count() == 1 and offset < stride <= MAX_STRIDE
        return cls(stride, offset) if is_valid else None

    @property
    def header(self) -> bytes:
        """The beginning of a message with this stripe."""
        return HEADER.pack(self.stride, self.offset)

    def within(self, block: Block) -> slice:
        """Return the stripe's positions in a block. A short block has a shorter stride."""
        stride = min(self.stride, 1 << (block.size.bit_length() - 1))
        return slice(self.offset % stride, block.size, stride)

    def shared_with(self, other: Stripe) -> Stripe | None:
        """Return the weights that both stripes have; None if there are none."""
        wide, thin = sorted((self, other), key=lambda stripe: stripe.stride)
        return thin if thin.offset % wide.stride == wide.offset else None


class StripeCode(LevelCode):
    """The code for one stripe of a model's weights. It treats the stripe's values in each of the
    model's blocks as a tensor."""

    def __init__(self, blocks: Blocks, stripe: Stripe) -> None:
        self.stripe = stripe
        self._model_blocks = list(blocks)
        thinned = Blocks([len(range(block.size)[stripe.within(block)]) for block in blocks])
        self._thinned_blocks = list(thinned)  # with the same indices
        super().__init__(thinned)

    def encode(
        self, read: Read, bits: float, *, weights: Read | None = None
    ) -> tuple[Coded, Decoded]:
        """Encode the stripe of a vector. The arguments refer to all weights of the model."""
        return super().encode(
            self._thinned(read),
            bits * self.stripe.stride,
            weights=None if weights is None else self._thinned(weights),
        )

    def add(self, changes: Decoded, block: Block, weights: Floats) -> None:
        """Add decoded changes to the `weights` of one of the model's blocks, in place."""
        positions = self.stripe.within(block)
        old = numpy.ascontiguousarray(weights[positions])
        weights[positions] += changes.values(self._thinned_blocks[block.index], old)

    def _thinned(self, read: Read) -> Read:
        def read_stripe(thinned: Block) -> Floats:
            block = self._model_blocks[thinned.index]
            return numpy.ascontiguousarray(read(block)[self.stripe.within(block)])

        return read_stripe
