"""The kernels. All arithmetic is float32, and the arrays of a call belong to the same block.

The kernels share one file with their constants, because numba's cache notices changes of this file
only. `tests/learner/kernels/reference.py` computes the same in NumPy.
"""

from __future__ import annotations

from typing import Any

import numpy
from numba.cpython.unsafe.numbers import trailing_zeros
from numpy import float32, int8, int32, uint8, uint16, uint32, uint64

from learner.kernels.blocks import Bytes, Floats, Halves, Levels
from learner.kernels.compiling import inner, kernel

FloatsOut = Floats  # a kernel may write only into arrays whose type ends in Out
HalvesOut = Halves  # the bits of bfloat16 values, as uint16

ZERO = float32(0)
# Value i goes into the partial sum i % LANES. So a loop can use vector instructions of any width,
# and still adds in the same order.
LANES = 256

# A value is sent as a whole multiple of a *step*, its *level* (`learner.exchange.level_code`). The
# levels −1, 0 and 1 take a pair of bits, and four pairs make a byte, a *quad*. Any other level is
# *escaped*: its pair is ESCAPE, and the level goes into a separate array.
MAX_LEVEL = 127
ZEROED = -128  # the level that makes a weight exactly zero at the receivers, as after pruning
ESCAPE = 2
WORD_LEVELS = 32  # the levels in a *word*: 64 bits of quads, which are searched for escapes at once


@inner
def _to_float32(half: Any) -> Any:
    """Convert bfloat16 to float32."""
    return uint32(uint32(half) << uint32(16)).view(float32)


@inner
def _to_bfloat16(value: Any) -> Any:
    """Round float32 to bfloat16, with ties to even."""
    bits = float32(value).view(uint32)
    is_odd = bits >> uint32(16) & uint32(1)
    return uint16(uint32(bits + uint32(0x7FFF) + is_odd) >> uint32(16))


@inner
def _total(lanes: Floats) -> float:
    """Add up the partial sums, in float64."""
    total = 0.0
    for i in range(LANES):
        total += lanes[i]
    return total


@kernel
def dot(first: Floats, second: Floats) -> float:
    """Return Σ first · second."""
    lanes = numpy.zeros(LANES, float32)
    for offset in range(0, len(first), LANES):
        left = first[offset : offset + LANES]
        right = second[offset : offset + LANES]
        for i in range(len(left)):
            lanes[i] += left[i] * right[i]
    return _total(lanes)


# Encoding.


@kernel
def survey(values: Floats) -> tuple[float, float]:
    """Return the sum of the magnitudes, and the largest one."""
    sums = numpy.zeros(LANES, float32)
    peaks = numpy.zeros(LANES, float32)
    for offset in range(0, len(values), LANES):
        row = values[offset : offset + LANES]
        for i in range(len(row)):
            magnitude = abs(row[i])
            sums[i] += magnitude
            peaks[i] = magnitude if magnitude > peaks[i] else peaks[i]
    return _total(sums), float(max(peaks))


@kernel
def bounds_of(weights: Floats, start: Floats) -> tuple[float32, float32, bool]:
    """Return the smallest and the largest weight, and whether all weights equal `start`."""
    lows = numpy.zeros(LANES, float32)
    highs = numpy.zeros(LANES, float32)
    for i in range(LANES):
        lows[i] = highs[i] = weights[0]
    for offset in range(0, len(weights), LANES):
        row = weights[offset : offset + LANES]
        for i in range(len(row)):
            lows[i] = row[i] if row[i] < lows[i] else lows[i]
            highs[i] = row[i] if row[i] > highs[i] else highs[i]
    for i in range(len(weights)):
        if weights[i] != start[i]:
            return min(lows), max(highs), False
    return min(lows), max(highs), True


@kernel
def quantize(
    values: Floats, weights: Floats, inverse_step: float, round_up: Floats
) -> tuple[Levels, float, float]:
    """Return the levels of `values`, padded to whole words, with Σ level · value and Σ level².

    `values` are changes of the model's `weights`. A magnitude is rounded up if its fraction of a
    step is at least round_up[i]. A change whose weight is now zero gets the level ZEROED.
    """
    levels = numpy.zeros(len(values) + -len(values) % WORD_LEVELS, int8)
    products = numpy.zeros(LANES, float32)
    squares = numpy.zeros(LANES, float32)
    for offset in range(0, len(values), LANES):
        for lane in range(min(LANES, len(values) - offset)):
            i = uint64(offset + lane)
            value = values[i]
            level = numpy.floor(abs(value) * inverse_step - round_up[i]) + float32(1)
            level = level if level < float32(MAX_LEVEL) else float32(MAX_LEVEL)
            level = -level if value < ZERO else level
            is_zeroed = (weights[i] == ZERO) & (value != ZERO)
            levels[i] = int32(float32(ZEROED) if is_zeroed else level)
            level = ZERO if is_zeroed else level
            products[lane] += level * value
            squares[lane] += level * level
    return levels, _total(products), _total(squares)


@inner
def _escapes_in(word: Any) -> Any:
    """Keep the lower bit of each pair of bits that is ESCAPE."""
    return word >> uint64(1) & ~word & uint64(0x5555555555555555)


@inner
def _first_place(escapes: Any, word_index: int) -> Any:
    """Return the index of a word's first escaped level. It is unsigned, which spares numba the test
    for a negative index."""
    return uint64(WORD_LEVELS * word_index) + (trailing_zeros(escapes) >> uint64(1))


@kernel
def count_escapes(quads: Bytes) -> int:
    """Return how many escaped levels these whole words need."""
    count = 0
    for word in quads.view(uint64):
        escapes = _escapes_in(word)
        while escapes:
            escapes &= escapes - uint64(1)  # clears the lowest set bit
            count += 1
    return count


@kernel
def pack(levels: Levels) -> tuple[Bytes, Levels]:
    """Return the quads and the escaped levels."""
    pairs = numpy.empty(len(levels), uint8)
    for i in range(len(levels)):
        pairs[i] = levels[i] & 3 if uint8(levels[i] + 1) <= 2 else ESCAPE  # −1, 0 and 1 fit
    fours = pairs.view(uint32)
    quads = numpy.empty(len(fours), uint8)
    for i in range(len(fours)):
        # The product collects the lowest two bits of four bytes in its highest byte.
        quads[i] = uint32(fours[i] * uint32(0x01041040)) >> uint32(24)
    escaped = numpy.empty(count_escapes(quads), int8)
    count = 0
    for i, word in enumerate(quads.view(uint64)):
        escapes = _escapes_in(word)
        while escapes:
            escaped[uint64(count)] = levels[_first_place(escapes, i)]
            escapes &= escapes - uint64(1)
            count += 1
    return quads, escaped


# Decoding and mixing.


@kernel
def has_zeroed(escaped: Levels) -> bool:
    is_found = False
    for i in range(len(escaped)):
        is_found |= escaped[i] == ZEROED
    return is_found


@kernel
def add_decoded(
    total: FloatsOut, quads: Bytes, escaped: Levels, unit: float, reference: Floats, share: float
) -> None:
    """Decode a message, and add it to `total` with the mixing weight `share`.

    A level decodes as level · unit, and ZEROED as −reference. `quads` must cover `total`, and
    `escaped` must have at least `count_escapes(quads)` levels.
    """
    fours = numpy.empty(len(quads), uint32)
    for i in range(len(quads)):
        quad = uint32(quads[i])
        # Move each pair to the top of a byte, so that a shift extends its sign.
        fours[i] = (quad << 6 | quad << 12 | quad << 18 | quad << 24) & 0xC0C0C0C0
    levels = fours.view(int8)
    for i in range(len(levels)):
        levels[i] >>= 6
    words = quads.view(uint64)
    count = 0
    for i in range(len(words)):
        escapes = _escapes_in(words[i])
        while escapes:
            levels[_first_place(escapes, i)] = escaped[uint64(count)]
            escapes &= escapes - uint64(1)
            count += 1
    if has_zeroed(escaped):
        for i in range(len(total)):
            total[i] += (
                -reference[i] if levels[i] == ZEROED else float32(levels[i]) * unit
            ) * share
    else:
        for i in range(len(total)):
            total[i] += float32(levels[i]) * unit * share


@kernel
def add_scaled(total: FloatsOut, values: Floats, share: float) -> None:
    """Add share · values to `total`."""
    for i in range(len(total)):
        total[i] += values[i] * share


@kernel
def add_within(total: FloatsOut, reference: Floats, low: float, high: float) -> None:
    """Add `reference` to `total`, and clamp the result."""
    for i in range(len(total)):
        value = total[i] + reference[i]
        value = low if value < low else value
        total[i] = high if value > high else value


# The joint model and `scaffold` (`learner.algorithms.joint`). `start` has the joint weights at the
# start of the turn, `momentum` their last move, and beta · momentum is the lookahead.


@inner
def _reference(start: Any, momentum: Any, beta: float) -> Any:
    """Add the lookahead to `start`. It is rounded to bfloat16, as it is for the training steps."""
    return start + _to_float32(_to_bfloat16(_to_float32(momentum) * beta))


@inner
def _change(weight: Any, remainder: Any, reference: Any) -> Any:
    """Return weight + remainder − reference. A weight of zero may be pruned, so it gets no
    remainder."""
    return (weight + remainder if weight != ZERO else ZERO) - reference


@kernel
def reference_of(start: Floats, momentum: Halves, beta: float) -> Floats:
    """Return `start` plus the lookahead."""
    reference = numpy.empty(len(start), float32)
    for i in range(len(start)):
        reference[i] = _reference(start[i], momentum[i], beta)
    return reference


@kernel
def change_of(
    weights: Floats, remainder: Floats, start: Floats, momentum: Halves, beta: float
) -> Floats:
    """Return the change that is to be sent."""
    change = numpy.empty(len(weights), float32)
    for i in range(len(weights)):
        change[i] = _change(weights[i], remainder[i], _reference(start[i], momentum[i], beta))
    return change


@kernel
def keep_change(weights: Floats, remainder: FloatsOut, reference: Floats) -> None:
    """Like `change_of`, but from a computed reference, and written over the remainder."""
    for i in range(len(weights)):
        remainder[i] = _change(weights[i], remainder[i], reference[i])


@kernel
def tracker_of(gradient: Floats, correction: Halves, kept: float) -> Floats:
    """Return the tracker. `kept` is the fraction of the correction that outlasts a round."""
    tracker = numpy.empty(len(gradient), float32)
    for i in range(len(gradient)):
        tracker[i] = gradient[i] + _to_float32(correction[i]) * kept
    return tracker


@kernel
def store(values: Floats, out: HalvesOut) -> None:
    """Round `values` to bfloat16."""
    for i in range(len(values)):
        out[i] = _to_bfloat16(values[i])


@kernel
def widen(halves: Halves) -> Floats:
    """Convert bfloat16 to float32."""
    values = numpy.empty(len(halves), float32)
    for i in range(len(halves)):
        values[i] = _to_float32(halves[i])
    return values


@kernel
def move(start: FloatsOut, momentum: HalvesOut, mixed: Floats, mean_tracker: Halves) -> None:
    """Set `momentum` to mixed − start where that opposes `mean_tracker`, and to 0 elsewhere. Then
    set `start` to `mixed`."""
    for i in range(len(start)):
        change = mixed[i] - start[i]
        slope = _to_float32(mean_tracker[i])
        is_downhill = ((change < 0) & (slope > 0)) | ((change > 0) & (slope < 0))
        momentum[i] = _to_bfloat16(change if is_downhill else float32(0))
        start[i] = mixed[i]


@kernel
def correct(
    correction: HalvesOut,
    capped: HalvesOut,
    mean_tracker: Halves,
    tracker: Floats,
    gradient: Floats,
    share: float,
    kept: float,
    cap: float,
) -> tuple[float, float, float]:
    """Update the correction: c ← kept · c − share · tracker + mean_tracker. With a `share` of 0,
    `mean_tracker` is left out too.

    `capped` gets c, limited to ± cap · |gradient|.
    Returns ⟨new c, old c⟩, ‖new c‖² and ‖old c‖².
    """
    products = numpy.zeros(LANES, float32)
    squares = numpy.zeros(LANES, float32)
    last_squares = numpy.zeros(LANES, float32)
    uses_mean = float32(1 if share else 0)
    for offset in range(0, len(gradient), LANES):
        for lane in range(min(LANES, len(gradient) - offset)):
            i = uint64(offset + lane)
            last = _to_float32(correction[i])
            value = last * kept - tracker[i] * share + _to_float32(mean_tracker[i]) * uses_mean
            products[lane] += value * last
            squares[lane] += value * value
            last_squares[lane] += last * last
            correction[i] = _to_bfloat16(value)
            limit = abs(gradient[i]) * cap
            value = -limit if value < -limit else value
            capped[i] = _to_bfloat16(limit if value > limit else value)
    return _total(products), _total(squares), _total(last_squares)
