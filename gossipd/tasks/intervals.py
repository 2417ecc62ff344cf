"""Computes the 95 % confidence interval of a figure, and of the difference between two models.

The groups of held-out records are divided at random into *blocks*. The figure is computed again
without each block in turn: the delete-a-group jackknife (Kott, J. Official Statistics 17, 2001). So
a figure need not be a mean over records, and the records of a group need not be independent.

A block's *shift* is its contribution to the figure's error: the squares of all shifts sum to the
figure's variance. A *margin* is the distance from the figure to one end of its interval.

Example: 500 records of 200 patients give 50 blocks of 4 patients. The accuracy is computed 50
times, each time without one block. The more these 50 values differ, the wider is the interval.

Rules kept here:
- a proportion gets the interval of Agresti & Coull (1998), so a perfect score has an interval too;
- other figures and differences get Student's interval. On the side of a long tail, the interval is
  longer (Johnson, 1978), and has fewer degrees of freedom if a few blocks cause most of the
  variance (Satterthwaite, 1946);
- some figures depend on one class, as sensitivity depends on the positive records. If that class
  has too few groups, `Estimate.holds` is False;
- equal records in equal order give equal intervals.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from torch import Tensor

# A function that computes figures by name from outputs [n, k] and targets. It leaves out a figure
# that is not defined for these records.
Measure = Callable[["Tensor", "Tensor"], Mapping[str, float]]
# A lower and an upper number: a figure's possible range, an interval's ends, or its margins.
Bounds = tuple[float, float]
SHARE: Bounds = (0.0, 1.0)  # of a proportion
POSITIVE: Bounds = (0.0, math.inf)
ANY: Bounds = (-math.inf, math.inf)

Z = 1.959964  # the 97.5 % quantile of the normal distribution
# The fewest groups in total, and of one class. With fewer, the variance itself is too uncertain:
# less than 92 % of the intervals of losses then contain the true value.
MIN_GROUPS = 10
MIN_OF_CLASS = 5
# A figure that is not a proportion needs this many wrong predictions. The loss of a model that is
# nearly always right comes from its rare mistakes, which a small sample may lack.
MIN_MISTAKES = 2
# The number of blocks, normally and with more than MANY_OUTPUTS outputs. With b blocks, an
# interval's width is uncertain by 1 / sqrt(2 b), which is 10 % and 13 %.
BLOCKS = 50
BLOCKS_OF_MANY = 30
MANY_OUTPUTS = 1 << 16  # records times outputs per record
# The shortcut for many outputs (see `_shifts`) needs this many groups of each class per block.
MIN_IN_BLOCK = 10
# A proportion's *effective* number of records is the number of independent records that would give
# its variance. It is at most this multiple of the real number. The mean of two proportions reaches
# that limit if one of them has no variance, because halving the other divides its variance by 4.
MAX_EFFECTIVE = 4


@dataclass(frozen=True, slots=True)
class Estimate:
    """A figure with its 95 % interval from `low` to `high`. `holds` is False if the records are too
    few to trust the interval.
    """

    value: float
    low: float
    high: float
    standard_error: float
    holds: bool

    def to_json(self) -> dict[str, float | None]:
        """Convert to JSON. If the interval does not hold, its fields are None."""
        fields = {"low": self.low, "high": self.high, "standard_error": self.standard_error}
        return {"value": self.value, **(fields if self.holds else dict.fromkeys(fields))}


@dataclass(frozen=True, slots=True)
class Spread:
    """One model's figure, with the data from which its interval is computed.

    - `value`: the figure on all records;
    - `groups`, `records`: the numbers of groups and records on which the figure depends;
    - `is_enough`: whether there are enough groups for an interval;
    - `is_exact`: whether the figure would be the same on any records, as the AUROC of a constant
      model is;
    - `has_mistakes`: whether the model makes at least MIN_MISTAKES mistakes. It is also true for a
      task without an accuracy.
    """

    value: float
    shifts: tuple[float, ...]
    groups: int
    records: int
    is_enough: bool
    is_exact: bool
    has_mistakes: bool


@dataclass(frozen=True, slots=True)
class Moments:
    """A summary of the blocks' shifts.

    - `count`: the number of shifts;
    - `error`: the figure's standard error;
    - `third`, `fourth`: the sums of the third and fourth powers of shift / error;
    - `largest`: the largest absolute shift.
    """

    count: int
    error: float
    third: float
    fourth: float
    largest: float

    @classmethod
    def of(cls, shifts: Sequence[float]) -> Moments:
        error = math.hypot(*shifts)
        third, fourth = (
            sum((shift / (error or 1)) ** power for shift in shifts) for power in (3, 4)
        )
        return cls(len(shifts), error, third, fourth, max(map(abs, shifts)))


class Blocks:
    """Held-out records, divided into blocks. Models that are measured on them can be compared."""

    def __init__(self, y: Tensor, groups: Tensor | None, classes: Tensor) -> None:
        """Describe n ≥ 1 records.

        - `y`: their targets;
        - `groups`: their group ids, int64 [n], or None if each record is its own group;
        - `classes`: their classes, int64 [n]. All are equal if the task has no classes.
        """
        import torch

        self._y = y
        self._classes = classes
        # For each record, the index of its group. `self.groups` counts the groups.
        group = (
            torch.arange(len(y)) if groups is None else torch.unique(groups, return_inverse=True)[1]
        )
        self.groups = int(group.max()) + 1
        generator = torch.Generator().manual_seed(0)
        # For each record, the position of its group in a random order. That decides its block.
        self._group_position = torch.randperm(self.groups, generator=generator)[group]
        # Each distinct (class, group), encoded as one integer.
        pairs = torch.unique(classes * self.groups + group)
        class_numbers, counts = torch.unique(pairs // self.groups, return_counts=True)
        # For each class, the number of groups with a record of that class.
        self._groups_by_class: dict[int, int] = dict(
            zip(class_numbers.tolist(), counts.tolist(), strict=True)
        )

    def spreads(self, measure: Measure, outputs: Tensor) -> dict[str, Spread]:
        """Compute each figure and its shifts, for a model with these outputs [n, k]."""
        figures_on_all = measure(outputs, self._y)
        shifts = self._shifts(measure, outputs, figures_on_all)
        is_constant = bool((outputs == outputs[:1]).all())
        rare_class_groups = self._groups_of_rare_class(outputs)
        class_dependencies = list(self._class_dependencies(measure, outputs))
        has_mistakes = self._has_mistakes(figures_on_all.get("accuracy"))
        spreads = {}
        for name, value in figures_on_all.items():
            # A figure that depends on a class has only that class's sample size.
            class_sizes = (
                sizes
                for sizes, defined_without in class_dependencies
                if name not in defined_without
            )
            groups, records = min(class_sizes, default=(self.groups, len(self._y)))
            # The accuracy counts all records alike, so it needs no minimum of the rare class.
            deciding_groups = groups if name == "accuracy" else min(groups, rare_class_groups)
            are_shifts_finite = all(map(math.isfinite, shifts[name]))
            is_enough = (
                are_shifts_finite and self.groups >= MIN_GROUPS and deciding_groups >= MIN_OF_CLASS
            )
            finite_shifts = tuple(shift if math.isfinite(shift) else 0.0 for shift in shifts[name])
            # A constant model's accuracy depends on the classes of the records, even if it happens
            # to be the same in all blocks.
            is_exact = is_constant and name != "accuracy" and not any(finite_shifts)
            spreads[name] = Spread(
                value, finite_shifts, groups, records, is_enough, is_exact, has_mistakes
            )
        return spreads

    def _groups_of_rare_class(self, outputs: Tensor) -> float:
        """With two classes, count the groups of the rarer one, which may be 0. It matters because
        the loss comes mostly from that class. Otherwise return infinity.
        """
        has_two_classes = outputs.shape[1:] == (2,) and not self._y.is_floating_point()
        if not has_two_classes:
            return math.inf
        return min(self._groups_by_class.get(number, 0) for number in (0, 1))

    def _has_mistakes(self, accuracy: float | None) -> bool:
        if accuracy is None:
            return True
        mistakes = (1 - accuracy) * self._y.numel()
        return mistakes > MIN_MISTAKES - 0.5  # 0.5 allows for rounding errors

    def _shifts(
        self, measure: Measure, outputs: Tensor, figures_on_all: Mapping[str, float]
    ) -> dict[str, list[float]]:
        """Compute each figure's shift for each block; NaN where the figure is undefined."""
        has_many_outputs = outputs.numel() > MANY_OUTPUTS
        count = min(self.groups, BLOCKS_OF_MANY if has_many_outputs else BLOCKS)
        if count < 2:
            return {name: [math.nan] for name in figures_on_all}
        # The jackknife makes one pass over nearly all records for each block. With many records,
        # measuring each block alone gives the same estimate in a single pass.
        each_alone = (
            has_many_outputs and min(self._groups_by_class.values()) >= MIN_IN_BLOCK * count
        )
        block = self._group_position % count
        block_figures = []
        for number in range(count):
            chosen = (block == number if each_alone else block != number).nonzero().flatten()
            block_figures.append(measure(outputs[chosen], self._y[chosen]))
        # The factor makes the squared shifts sum to the variance: of a mean of independent blocks,
        # or by the jackknife's formula. The jackknife's factor is negative, because leaving out a
        # block with high values lowers the figure.
        scale = (count * (count - 1)) ** -0.5 if each_alone else -math.sqrt((count - 1) / count)
        shifts = {}
        for name, value in figures_on_all.items():
            changes = [figures.get(name, math.nan) - value for figures in block_figures]
            known = [change for change in changes if math.isfinite(change)]
            mean = math.fsum(known) / max(1, len(known))
            shifts[name] = [scale * (change - mean) for change in changes]
        return shifts

    def _class_dependencies(
        self, measure: Measure, outputs: Tensor
    ) -> Iterator[tuple[tuple[int, int], Mapping[str, float]]]:
        """For the rarest and the most common class, yield its numbers of groups and records, and
        the figures that are defined without it. All other figures *depend* on that class.
        """
        by_size = sorted(self._groups_by_class, key=self._groups_by_class.__getitem__)
        for number in (by_size[0], by_size[-1]) if len(by_size) > 1 else ():
            others = self._classes != number
            sizes = self._groups_by_class[number], int((~others).sum())
            yield sizes, measure(outputs[others], self._y[others])


def estimate(spread: Spread, bounds: Bounds) -> Estimate:
    """Compute a figure's interval. `bounds` is the range of values that the figure can have."""
    value = spread.value
    moments = Moments.of(spread.shifts)
    low = value
    high = value
    if not spread.is_exact:
        low, high = interval(value, moments, bounds, groups=spread.groups, records=spread.records)
    return Estimate(value, low, high, moments.error, _holds(spread, bounds))


def interval(
    value: float, moments: Moments, bounds: Bounds, *, groups: int, records: int
) -> Bounds:
    """Return the ends of a figure's interval. `groups` and `records` are as in `Spread`."""
    lowest, highest = bounds
    if bounds == SHARE:
        low, high = _proportion_interval(value, moments, groups, records)
    else:
        below, above = _margins(moments)
        # A figure may have a lower bound, like a loss, or an upper one, like R². Its error is about
        # proportional to its distance from that bound (`room`). So the margin towards the bound is
        # taken on a logarithmic scale: room · (1 − exp(−margin / room)), which is less than `room`.
        if 0 < (room := value - lowest) < math.inf:
            below = -room * math.expm1(-below / room)
            above = _widened_margin(above, room, moments)
        elif 0 < (room := highest - value) < math.inf:
            below = _widened_margin(below, room, moments)
            above = -room * math.expm1(-above / room)
        low = value - below
        high = value + above
    return max(lowest, low), min(highest, high)


def difference(spread: Spread, other: Spread, bounds: Bounds) -> Estimate:
    """Compute one model's figure minus another's, with its interval. Both spreads must come from
    the same `Blocks`.
    """
    value = spread.value - other.value
    # Subtract block by block, so that errors which both models share cancel.
    shifts = [
        shift - other_shift for shift, other_shift in zip(spread.shifts, other.shifts, strict=True)
    ]
    below, above = _margins(Moments.of(shifts))
    if bounds == SHARE:
        # Student's margins vanish if the shifts do, as for proportions near 0 or 1. So they are
        # raised to at least the margins that follow from the two proportions' own intervals.
        least_below, least_above = _margins_of_proportions(spread, other)
        below = max(below, least_below)
        above = max(above, least_above)
        # If the models score alike in every block, the variance says nothing. Then use the rule of
        # three: what was never seen in n groups has a probability below 3 / n, at 95 % confidence.
        if math.hypot(*shifts) < 1e-9:
            below = above = 3 / spread.groups
    span = bounds[1] - bounds[0]
    holds = _holds(spread, bounds) and _holds(other, bounds)
    low = max(-span, value - below)
    high = min(span, value + above)
    return Estimate(value, low, high, math.hypot(*shifts), holds)


def _holds(spread: Spread, bounds: Bounds) -> bool:
    return spread.is_enough and (spread.has_mistakes or bounds == SHARE)


def _proportion_interval(proportion: float, moments: Moments, groups: int, records: int) -> Bounds:
    """Compute the Agresti-Coull interval of a proportion, for its effective number of records."""
    # A proportion p of n independent records has the variance p (1 − p) / n. Solving for n gives
    # the effective number of records. It is lowered because the variance is itself estimated (Korn
    # & Graubard, 1998). Without any variance, use the number of groups.
    variance = moments.error**2
    effective_records = float(groups)
    if variance > 1e-18 and 0 < proportion < 1:
        freedom = min(groups, moments.count) - 1
        effective_records = min(proportion * (1 - proportion) / variance, MAX_EFFECTIVE * records)
        effective_records *= (Z / student(freedom)) ** 2
    # Agresti & Coull: add Z² / 2, about two, successes and as many failures.
    middle = (proportion * effective_records + Z**2 / 2) / (effective_records + Z**2)
    half_width = Z * math.sqrt(middle * (1 - middle) / (effective_records + Z**2))
    return middle - half_width, middle + half_width


def _margins_of_proportions(spread: Spread, other: Spread) -> Bounds:
    """Return the margins below and above a difference of two proportions, computed from their own
    intervals (Newcombe, Statistics in Medicine 17, 1998, method 10).
    """
    first = estimate(spread, SHARE)
    second = estimate(other, SHARE)
    errors = first.standard_error * second.standard_error
    covariance = sum(
        shift * other_shift for shift, other_shift in zip(spread.shifts, other.shifts, strict=True)
    )
    correlation = covariance / errors if errors else 0.0

    # Combine two margins as standard deviations combine in a difference of correlated values.
    def combined(a: float, b: float) -> float:
        return math.sqrt(max(0.0, a * a + b * b - 2 * correlation * a * b))

    return (
        combined(first.value - first.low, second.high - second.value),
        combined(first.high - first.value, second.value - second.low),
    )


def _margins(moments: Moments) -> Bounds:
    """Return the margins of Student's interval below and above the figure."""
    if not (error := moments.error):
        return 0.0, 0.0
    # Johnson's correction for skew. `third` is positive if the long tail is above the figure.
    skew_correction = abs(moments.third) * (2 * Z**2 + 1) / 6 * error
    short = student(moments.count - 1) * error
    long = _quantile(moments) * error + skew_correction
    return (short, long) if moments.third > 0 else (long, short)


def _widened_margin(margin: float, room: float, moments: Moments) -> float:
    """Widen the `margin` on the side away from a bound. `room` is the figure's distance from
    that bound.

    The margin becomes at least that of an interval for log(room). Then the largest shift is added,
    because a small sample usually lacks the largest losses.
    """
    # The exponent is limited to 10, so that a tiny `room` causes no overflow.
    logarithmic = room * math.expm1(min(Z * moments.error / room, 10.0))
    return max(margin, logarithmic) + moments.largest


def _quantile(moments: Moments) -> float:
    """Return Student's quantile, with Satterthwaite's degrees of freedom."""
    count = moments.count
    # `fourth` is 1 / count if all shifts have the same size, and 1 if one shift has all the
    # variance. So the degrees of freedom fall from count − 1 to about 2.
    uneven = moments.fourth - 1 / moments.count
    return student(min(count - 1, 2 / uneven) if uneven > 0 else count - 1)


def student(freedom: float) -> float:
    """The 97.5 % quantile of Student's t distribution (Abramowitz & Stegun, 26.7.5). It is right to
    1 % from 2 degrees of freedom on."""
    if freedom < 2:
        return 12.706  # the exact quantile for 1 degree of freedom
    terms = (
        (Z**3 + Z) / 4,
        (5 * Z**5 + 16 * Z**3 + 3 * Z) / 96,
        (3 * Z**7 + 19 * Z**5 + 17 * Z**3 - 15 * Z) / 384,
        (79 * Z**9 + 776 * Z**7 + 1482 * Z**5 - 1920 * Z**3 - 945 * Z) / 92160,
    )
    return Z + sum(term / freedom**power for power, term in enumerate(terms, 1))
