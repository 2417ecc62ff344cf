"""Compresses `scaffold`'s tracker in a sliced exchange, as a multiple of the last mean tracker
plus a quantized rest.

Theory of operation. A correction follows the differences between the members' trackers, but these
also have a common part: the mean gradient. While that is large and steady, as on a long slope, it
would take all bits. The corrections would then be noise, and with Adam the model would stop where
the majority wants it. All members have the last mean tracker, so that part need not be sent again.

Each sender fits its own factor for each block, by least squares. So the rest is never longer than
the tracker, also where successive trackers have nothing in common. The code is linear, so a reducer
averages the factors and the rests apart.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass

import numpy

from learner.exchange.level_code import Decoded, LevelCode, Read
from learner.kernels.blocks import ZEROS, Block, Floats, Halves
from learner.kernels.loading import kernels

MAX_FACTOR = 1.0  # so that no series of factors can make the mean tracker overflow


@dataclass(frozen=True, slots=True)
class Tracker:
    """A compressed tracker."""

    factors: Floats  # of the last mean tracker, for each block
    rest: Decoded

    def values(self, block: Block, last: Halves) -> Floats:
        """Decode a block. `last` has that block of the last mean tracker."""
        return kernels.reference_of(self.rest.values(block), last, self.factors[block.index].item())


def compress(
    read: Read, read_last: Callable[[Block], Halves], bits: float, *, code: LevelCode
) -> Tracker:
    """Compress a tracker to about `bits` bits a value. `read_last` reads the last mean tracker."""
    factors = numpy.full(len(code.blocks.starts), numpy.nan, numpy.float32)

    def rest(block: Block) -> Floats:
        tracker = read(block)
        last = read_last(block)
        if numpy.isnan(factors[block.index]):  # `quantize` reads each block twice
            factors[block.index] = _best_factor(tracker, last)
        return kernels.reference_of(tracker, last, -factors[block.index].item())

    return Tracker(factors, code.quantize(rest, bits))


def _best_factor(tracker: Floats, last: Halves) -> float:
    known = kernels.reference_of(ZEROS[: len(tracker)], last, 1.0)
    square = kernels.dot(known, known)
    product = kernels.dot(tracker, known)
    if not square or not math.isfinite(square + product):
        return 0.0
    return max(-MAX_FACTOR, min(product / square, MAX_FACTOR))
