"""Finds *heaps* in a numeric column: a value that occurs in several rows, far from the others.

A heap is probably a code, such as 300 for an age over 89, 0 for a blood pressure that was not
taken, or the day 1970-01-01. Real measurements become rare towards the ends of their range, and
seldom repeat there. The owner is asked about each heap.

The *gap* between a heap and the *rest*, the column's other values, must be large compared with:
- the spread of the rest. Otherwise the value is just an end of the range, such as a cost of 0;
- the length of the rest's tail. Otherwise it is a large value of a skewed amount;
- the steps between the nearest values. Otherwise it is the last of some rounded values, or a dose.
"""

from __future__ import annotations

import numpy

from learner.data.tables.files.cells import Numbers, Places

# A heap normally has at least this many rows. Two equal outliers can happen by chance; they count
# only if the gap exceeds twice the rest's *span*, its largest minus its smallest value.
MIN_ROWS = 3
MIN_OTHER_ROWS = 10  # the fewest rows that can form the rest, or its tail
MIN_MEASURED = 10  # a column with fewer distinct values may have doses, or the answers on a form
MAX_ANSWER = 10  # the largest number that counts as an answer on a form
# A code is typed by hand, and has at most this many decimals, as in 99.99. A number with more
# decimals was computed.
MAX_DECIMALS = 2
# Heaps are sought among this many distinct values at each end, as in 777, 888, 999 and a typo.
MAX_AT_END = 8
# The gap must exceed this fraction of the rest's span without outliers. For a normal distribution,
# that is 1.5 standard deviations.
FRACTION_OF_SPAN = 1 / 3
TAIL = 0.1  # the fraction of the rows that form a tail
# *Strays* are a few rows that lie in the gap, and do not count as a part of the rest. They may be
# this fraction of the heap's rows or of the tail's rows, whichever are fewer.
STRAYS = 0.1
# The gap must exceed the tail's mean length by this factor. An exponential tail leaves such a gap
# in 2 % of all columns, and seldom has equal values beyond it.
TAIL_LENGTHS = 4.0
STEPS = 3.0  # the gap must exceed the nearest steps by this factor; 10, 20, 50, 100 grow by less
COMPARED_STEPS = 3  # the number of those steps: the differences between the rest's last values


def heaps(known: Numbers) -> dict[float, int]:
    """Return the heaps among finite numbers, with the number of their rows."""
    values, counts = numpy.unique(known, return_counts=True)
    if not len(values) or counts.max() < 2 or is_symmetric(values):
        return {}
    rows_by_heap: dict[float, int] = {}
    # Search the upper end, the lower end, and the upper end again: a heap at one end widens the
    # spread, and may hide a heap at the other end until it is removed. For the lower end, the
    # values are negated and reversed, so that the same function finds it.
    for sign in (1, -1, 1):
        ascending = slice(None, None, sign)
        found_heaps = sign * _upper_heaps(
            sign * values[ascending], counts[ascending], is_mirrored=sign < 0
        )
        is_heap = numpy.isin(values, found_heaps)
        rows_by_heap.update(zip(values[is_heap].tolist(), counts[is_heap].tolist(), strict=True))
        values = values[~is_heap]
        counts = counts[~is_heap]
    return dict(sorted(rows_by_heap.items()))


def is_symmetric(values: Numbers) -> bool:
    """Whether sorted distinct values are a form's answers such as -3 to 3, with or without 0."""
    return bool(abs(values).max() <= MAX_ANSWER) and numpy.array_equal(values, -values[::-1])


def _upper_heaps(values: Numbers, counts: Places, *, is_mirrored: bool) -> Numbers:
    """Return the heaps at the upper end of sorted distinct values; `counts` has their rows.
    `is_mirrored` is true if the values were negated to search the lower end.
    """
    # Try the largest values, from the inside outwards. The first one that is far from the rest is a
    # heap, and so is every repeated value above it.
    for place in range(max(2, len(values) - MAX_AT_END), len(values)):
        count = int(counts[place])
        # If many single values lie above this value, it is just a part of a long tail.
        is_in_thin_tail = (counts[place + 1 :] == 1).sum() >= count / 2
        has_few_decimals = values[place] == values[place].round(MAX_DECIMALS)
        if count < 2 or is_in_thin_tail or not has_few_decimals:
            continue
        # The rest is `values[:rest_end]`: all values below this one, without the strays.
        max_stray_rows = STRAYS * min(count, TAIL * counts[:place].sum())
        rows_from_top = numpy.cumsum(counts[:place][::-1])
        rest_end = place - int(numpy.searchsorted(rows_from_top, max_stray_rows, side="right"))
        if rest_end < 2 or counts[:rest_end].sum() < MIN_OTHER_ROWS:
            continue
        value = float(values[place])
        # A few negative values are no rest. In [-9, -8, 1, 2, 3, 4, 5], the heaps are -9 and -8,
        # and not 1 to 5.
        if not is_mirrored and rest_end < MIN_MEASURED and values[rest_end - 1] < 0:
            continue
        # In the real column, this value is a negative integer, and all of the rest is 0 or more.
        is_only_negative = is_mirrored and values[place - 1] <= 0 < value and value.is_integer()
        if _is_far(
            value, count, values[:rest_end], counts[:rest_end], is_only_negative=is_only_negative
        ):
            return values[place:][counts[place:] > 1]
    return values[:0]


def _is_far(
    value: float, count: int, rest: Numbers, counts: Places, *, is_only_negative: bool
) -> bool:
    """Return whether a value in `count` rows is far above the sorted values `rest`. `counts` has
    the number of rows of each of these.
    """
    gap = value - rest[-1]
    span = rest[-1] - rest[0]
    step = numpy.diff(rest[-COMPARED_STEPS - 1 :]).max()
    if is_only_negative:
        # Real values that continue below 0 would keep their step. So any larger gap shows a code.
        return bool(gap > step)
    if gap <= STEPS * step:
        return False
    # With few distinct values, accept a heap only beside the answers on a form, not beside doses.
    if len(rest) < MIN_MEASURED:
        are_answers = abs(rest).max() <= MAX_ANSWER and (rest == rest.round()).all()
        return bool(are_answers and gap > span)
    if count < MIN_ROWS:
        return bool(gap > 2 * span)
    # A moderate gap is no evidence if the nearest values repeat far more often than this one. In a
    # table of flights, for example, each distance repeats, and a rare long route is no code.
    if gap <= span and count < counts[-COMPARED_STEPS:].mean() / 2:
        return False

    rows = numpy.repeat(rest, counts)
    tail = rows[-max(MIN_OTHER_ROWS, int(TAIL * len(rows))) :]
    tail_length = (tail - tail[0]).mean()
    low, high = numpy.quantile(rows, [0.01, 0.99])
    return bool(gap > FRACTION_OF_SPAN * (high - low) and gap > TAIL_LENGTHS * tail_length)
