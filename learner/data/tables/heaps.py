"""Find heaps: one value in several rows, far from the other numbers of its column.

A heap is probably a code, such as 300 for an age over 89, 0 for a blood pressure that was not
taken, or the day 1970-01-01. Real measurements become rare towards their ends, and seldom repeat
there.

The gap before a heap must be large compared with each of three things:
- the spread of the other values. Otherwise it is an end of the scale, such as a cost of 0;
- the length of their tail. Otherwise it is a large value of a skewed amount;
- the steps between its neighbours. Otherwise it is the last of some rounded values, or a dose.
"""

from __future__ import annotations

import numpy

from learner.data.tables.files.cells import Numbers, Places

MIN_ROWS = 3  # two equal outliers happen; they count only beyond twice the span of the rest
MIN_OTHER_ROWS = 10
MIN_MEASURED = 10  # different values; fewer may be doses, or the answers on a form
MAX_ANSWER = 10
MAX_DECIMALS = 2  # as in 99.99; a number with more was computed
MAX_AT_END = 8  # different values among which codes are sought, as in 777, 888, 999 and a typo
SHARE_OF_SPAN = 1 / 3  # of the rest without its outliers: 1.5 standard deviations, if normal
TAIL = 0.1  # the share of the rows that form a tail
STRAYS = 0.1  # so many rows for each row of a heap may lie in its gap
# An exponential tail leaves a gap of so many times its mean length in 2 % of all columns, and
# seldom has equal values behind it.
TAIL_LENGTHS = 4.0
STEPS = 3.0  # doses and rounded amounts grow by less: 10, 20, 50, 100
COMPARED_STEPS = 3


def heaps(known: Numbers) -> dict[float, int]:
    """Return the heaps among finite numbers, with the number of their rows."""
    values, counts = numpy.unique(known, return_counts=True)
    if not len(values) or counts.max() < 2:
        return {}
    rows_by_heap: dict[float, int] = {}
    # A heap at one end widens the spread, and may hide one at the other end until it is removed.
    for sign in (1, -1, 1):
        ascending = slice(None, None, sign)
        far = sign * _upper_heaps(sign * values[ascending], counts[ascending], is_mirrored=sign < 0)
        is_far = numpy.isin(values, far)
        rows_by_heap.update(zip(values[is_far].tolist(), counts[is_far].tolist(), strict=True))
        values = values[~is_far]
        counts = counts[~is_far]
    return dict(sorted(rows_by_heap.items()))


def _upper_heaps(values: Numbers, counts: Places, *, is_mirrored: bool) -> Numbers:
    """Return the heaps at the upper end of sorted values, which are negated if `is_mirrored`."""
    for place in range(max(2, len(values) - MAX_AT_END), len(values)):
        count = int(counts[place])
        is_in_thin_tail = (counts[place + 1 :] == 1).sum() >= count / 2
        is_typed = values[place] == values[place].round(MAX_DECIMALS)
        if count < 2 or is_in_thin_tail or not is_typed:
            continue
        strays = STRAYS * min(count, TAIL * counts[:place].sum())
        rows_from_top = numpy.cumsum(counts[:place][::-1])
        end = place - int(numpy.searchsorted(rows_from_top, strays, side="right"))
        if end < 2 or counts[:end].sum() < MIN_OTHER_ROWS:
            continue
        value = float(values[place])
        is_only_negative = is_mirrored and values[place - 1] <= 0 < value and value.is_integer()
        if _is_far(value, count, values[:end], counts[:end], is_only_negative=is_only_negative):
            return values[place:][counts[place:] > 1]
    return values[:0]


def _is_far(
    value: float, count: int, rest: Numbers, counts: Places, *, is_only_negative: bool
) -> bool:
    """Return whether a value in `count` rows is far above the `rest`."""
    gap = value - rest[-1]
    span = rest[-1] - rest[0]
    step = numpy.diff(rest[-COMPARED_STEPS - 1 :]).max()
    if is_only_negative and len(rest) >= MIN_MEASURED:
        return bool(gap > step)  # amounts are never negative, however near to 0 they come
    if gap <= STEPS * step:
        return False
    if len(rest) < MIN_MEASURED:
        are_answers = abs(rest).max() <= MAX_ANSWER and (rest == rest.round()).all()
        return bool(are_answers and gap > span)
    if count < MIN_ROWS:
        return bool(gap > 2 * span)
    if gap <= span and count < counts[-COMPARED_STEPS:].mean() / 2:
        return False  # its neighbours are larger heaps, as among the lengths of a few routes

    rows = numpy.repeat(rest, counts)
    tail = rows[-max(MIN_OTHER_ROWS, int(TAIL * len(rows))) :]
    tail_length = (tail - tail[0]).mean()
    low, high = numpy.quantile(rows, [0.01, 0.99])
    return bool(gap > SHARE_OF_SPAN * (high - low) and gap > TAIL_LENGTHS * tail_length)
