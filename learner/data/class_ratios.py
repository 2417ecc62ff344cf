"""Computes how many samples of each class each part gets, for the partition `ratios`.

Theory of operation. The job gives each part's size and class ratios. Part p of size s_p requests
s_p · r_pc samples of class c, where the row r_p sums to 1. Each part rounds these numbers down, and
then rounds up those with the largest remainders, until it has its size. That may *exceed* a class:
ask for more samples than it has. Then a part rounds that class down, and another class up. If that
class is full too, another part does the same with it, and so on. This always succeeds if the
classes have enough samples for the unrounded numbers (a flow with integer bounds has an integer
solution; Cox 1987, "controlled rounding").

For example, two parts each request 1.5 samples of class A and 1.5 of class B, and each class has 3
samples. Both parts first round A up and B down, which needs 4 samples of A. So one part moves its
rounding to B. The counts are then (1, 2) and (2, 1).

Arithmetic is exact (fractions), so that all machines round alike.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from fractions import Fraction
from itertools import pairwise

import numpy

from learner.errors import LearnerError

# Allows for fractions such as 1/3 written as floats: 3 · 0.3333333333333333 counts as 1.
TOLERANCE = Fraction(1, 10**9)
# Inexact floats in the ratios may make a request exceed a class by this many samples. Rounding
# removes the excess.
SAMPLE_TOLERANCE = Fraction(1, 10**6)
# The maximum number of fractions listed in an error message.
SHOWN_FRACTIONS = 12

Counts = numpy.ndarray[tuple[int, ...], numpy.dtype[numpy.int64]]
Rows = Sequence[Sequence[Fraction]]


def allocate(
    available: Sequence[int], ratios: Sequence[Sequence[float]], fractions: Sequence[float]
) -> Counts:
    """Return the counts, int64 [parts, classes]. `available` has each class's number of samples.

    Part p gets the fraction f_p = `fractions[p]` of all n samples; if `fractions` is empty, the
    parts have equal sizes. `ratios[p]` has its class ratios, which need not sum to 1. Raises
    LearnerError (data) if a class has no ratio or too few samples.
    """
    proportions, size_fractions = _request(len(available), ratios, fractions)
    for sizes in _sizes([fraction * sum(available) for fraction in size_fractions], sum(available)):
        exact = [
            [size * proportion for proportion in row]
            for size, row in zip(sizes, proportions, strict=True)
        ]
        if not _exceeded(exact, available):
            return _rounded(exact, sizes, available)
    raise _too_few(proportions, size_fractions, available)


def allocate_overlapping(
    available: Sequence[int], ratios: Sequence[Sequence[float]], fractions: Sequence[float]
) -> Counts:
    """As `allocate`, for parts that may share and repeat samples: sizes are always ⌊f_p · n⌋.

    Raises LearnerError (data) if a class has no ratio, or is requested and has no sample.
    """
    proportions, size_fractions = _request(len(available), ratios, fractions)
    for label, count in enumerate(available):
        if not count and any(row[label] for row in proportions):
            raise LearnerError(
                "data",
                f"partition.ratios requests class {label}, which has no training samples; give it"
                " the ratio 0 in every part",
            )
    sizes = [int(fraction * sum(available) + TOLERANCE) for fraction in size_fractions]
    exact = [
        [size * proportion for proportion in row]
        for size, row in zip(sizes, proportions, strict=True)
    ]
    # Samples may be repeated, so pretend that each class has enough for all parts.
    return _rounded(exact, sizes, [sum(sizes)] * len(available))


def _request(
    classes: int, ratios: Sequence[Sequence[float]], fractions: Sequence[float]
) -> tuple[Rows, list[Fraction]]:
    """The class proportions of each part, which sum to 1, and its fraction of all samples."""
    if len(ratios[0]) < classes:
        raise LearnerError(
            "data",
            f"the data has {classes} classes, but a row of partition.ratios has"
            f" {len(ratios[0])} numbers; give one per class, 0 for none",
        )
    size_fractions = [_decimal(f) for f in fractions] or [Fraction(1, len(ratios))] * len(ratios)
    return [_normalised(row) for row in ratios], size_fractions


def _decimal(value: float) -> Fraction:
    """Convert a float to the fraction of its decimal text, so that 0.1 is exactly 1/10."""
    return Fraction(str(float(value)))


def _normalised(row: Sequence[float]) -> list[Fraction]:
    exact = [_decimal(value) for value in row]
    total = sum(exact)
    return [value / total for value in exact]


def _sizes(wanted: list[Fraction], samples: int) -> Iterator[list[int]]:
    """Yield the lists of part sizes to try, given the unrounded sizes `wanted`.

    If the parts want all samples, the first list rounds the largest remainders up, so that no
    sample stays unused. That may exceed a class, so the last list rounds every size down.
    """
    floors = [int(size + TOLERANCE) for size in wanted]
    if sum(wanted) >= samples * (1 - TOLERANCE):
        missing = max(0, samples - sum(floors))
        by_remainder = sorted(range(len(wanted)), key=lambda p: floors[p] - wanted[p])
        raised = set(by_remainder[:missing])
        yield [size + 1 if part in raised else size for part, size in enumerate(floors)]
    yield floors


def _exceeded(exact: Rows, available: Sequence[int]) -> dict[int, Fraction]:
    """Return the number of requested samples for each class that the unrounded counts exceed."""
    totals = [sum(column, Fraction()) for column in zip(*exact, strict=True)]
    return {
        label: needed
        for label, (needed, count) in enumerate(zip(totals, available, strict=True))
        if needed > count + SAMPLE_TOLERANCE
    }


def _rounded(exact: Rows, sizes: list[int], available: Sequence[int]) -> Counts:
    """Round the exact counts so that each part has its size, and no class is exceeded."""
    floors = numpy.array([[int(value) for value in row] for row in exact], numpy.int64)
    raised = numpy.zeros(floors.shape, bool)
    for part, row in enumerate(exact):
        missing = sizes[part] - int(floors[part].sum())
        by_remainder = sorted(range(len(row)), key=lambda c: int(row[c]) - row[c])
        raised[part, by_remainder[:missing]] = True
    is_integer = numpy.array([[value.denominator == 1 for value in row] for row in exact])
    _move_excess(raised, ~raised & ~is_integer, numpy.array(available) - floors.sum(0))
    return floors + raised


def _move_excess(raised: numpy.ndarray, raisable: numpy.ndarray, room: Counts) -> None:
    """Move roundings between classes, in place, until no class is exceeded.

    `raised`, [parts, classes], marks the counts that are rounded up. `raisable` marks those that
    could be rounded up instead. `room` has each class's samples that are left when all counts are
    rounded down.
    """
    for label in numpy.flatnonzero(raised.sum(0) > room).tolist():
        while int(raised[:, label].sum()) > room[label]:
            path = _path_to_room(raised, raisable, room, label)
            # At each edge of the path, one part rounds the class `full` down and the class `free`
            # up. So every part keeps its size. In total, the first class of the path gives up one
            # sample, and the last class takes one.
            for full, free in pairwise(path):
                part = numpy.flatnonzero(raised[:, full] & raisable[:, free])[0]
                raised[part, [full, free]] = False, True
                raisable[part, [full, free]] = True, False


def _path_to_room(
    raised: numpy.ndarray, raisable: numpy.ndarray, room: Counts, start: int
) -> list[int]:
    """The shortest path of classes from `start` to one with room, by breadth-first search. Between
    two successive classes some part can move a sample."""
    paths = {start: [start]}
    queue = [start]
    for label in queue:
        # The classes that could be rounded up by a part that has rounded `label` up.
        reachable = raisable[raised[:, label]].any(0)
        for other in numpy.flatnonzero(reachable).tolist():
            if other not in paths:
                paths[other] = [*paths[label], other]
                queue.append(other)
                if int(raised[:, other].sum()) < room[other]:
                    return paths[other]
    raise AssertionError("a feasible request always has a rounding")


def _too_few(
    proportions: Rows, size_fractions: list[Fraction], available: Sequence[int]
) -> LearnerError:
    """Build the error for an exceeded class, with the largest fractions that would fit."""
    samples = sum(available)
    wanted = [fraction * samples for fraction in size_fractions]
    # TOLERANCE may round a size up. Use the larger number, so that a class that was exceeded in
    # `allocate` is exceeded here too.
    sizes = [max(size, Fraction(int(size + TOLERANCE))) for size in wanted]
    exact = [
        [size * proportion for proportion in row]
        for size, row in zip(sizes, proportions, strict=True)
    ]
    scarce_classes = _exceeded(exact, available)
    shortages = ", ".join(
        f"class {label} has {available[label]} samples, but {math.ceil(needed)} are requested"
        for label, needed in scarce_classes.items()
    )
    # The factor by which all fractions must shrink, so that the scarcest class is enough.
    scale = min(available[label] / needed for label, needed in scarce_classes.items())
    if scale == 0:
        absent = next(label for label in scarce_classes if not available[label])
        advice = f"give class {absent} the ratio 0 in every part"
    elif len(size_fractions) <= SHOWN_FRACTIONS:
        largest = ", ".join(_rounded_down(fraction * scale) for fraction in size_fractions)
        advice = f"with these ratios use at most partition.fractions = [{largest}]"
    else:
        advice = f"with these ratios multiply the fractions by at most {_rounded_down(scale)}"
    if scale:
        advice += ", or set partition.overlap = true, so that samples are shared and repeated"
    return LearnerError("data", f"too few samples for partition.ratios: {shortages}; {advice}")


def _rounded_down(value: Fraction) -> str:
    """A number in (0, 1], rounded down to four significant digits."""
    step = Fraction(1, 10**4)
    while value < 1000 * step:  # `step` becomes the value of the fourth significant digit
        step /= 10
    return f"{float(value // step * step):.4g}"
