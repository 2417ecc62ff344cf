"""Detects likely mistakes in a column whose cells are all valid numbers.

These are another unit, another coding of the answers, days counted from another year, and codes for
missing values. The numbers are compared with the job's column: with its scale, its `levels` (its
usual numbers, if they are few), and its `log_around` (the median of a skewed amount, else 0).

`known` is always the numbers that are not missing. A *missing code* is a number such as 999 or -9
that stands for a missing value. An *answer code* is a small integer for an answer on a form, such
as 1 = male.

Rules kept here:
- an owner may simply have other patients, so a shifted mean alone raises no suspicion;
- nothing is converted because of a suspicion. The owner is asked, and may confirm the data.
"""

from __future__ import annotations

import datetime
import math
from collections.abc import Container, Mapping, Sequence

import numpy

from gossipd.inputs.columns import ORIGIN, UNUSUAL
from gossipd.inputs.columns import days as days_of
from gossipd.messages import Message
from gossipd.quantities import counted
from gossipd.system import shell
from learner.data.messages import AS_MISSING, FlagAnswer
from learner.data.tables.files.cells import Cells, Mask, Numbers, Places, number_text
from learner.data.tables.heaps import heaps
from learner.data.tables.own_codes import FIRST_DAY, LAST_DAY, counted_days, date_text
from learner.data.tables.unread_amounts import MAX_NUMBER
from learner.job.columns import DATE_NUMBERS, Column
from learner.schema import toml_value

# The limits of `other_unit`. The ages in a ward of old patients stay within them.
FAR_SPREADS = 3.0  # a median is far off if it differs by more than this many spreads,
FACTOR = 2.0  # and also by this factor
FAR_TIMES = 5.0  # the mean and the spread are far off if both differ by more than this factor,
SIMILAR_TIMES = 3.0  # and their two factors agree within this one
# The median of a skewed amount may differ from `log_around` by this factor. The aim is to catch a
# factor of 10. But `log_around` is rounded, and may itself be off by a factor of 1.5.
SKEWED_TIMES = 6.5
MIN_COMPARED_ROWS = 20  # with fewer rows, only the median is compared
ENOUGH = 100_000  # no comparison uses more rows
LARGEST_CODE = 10  # the largest answer code
# The missing codes that forms and statistics programs use for "unknown", "refused" and "does not
# apply": 97, 98, 99, 997, 998, 999, …, and 77, 88, 777, 888, …
_HIGH_CODES = {nines - less for nines in (99, 999, 9999, 99999, 999999) for less in (0, 1, 2)}
_HIGH_CODES |= {int(digit * count) for digit in "78" for count in (2, 3, 4, 5)}
CODES = frozenset(
    {*_HIGH_CODES, *(-code for code in _HIGH_CODES), 999.9, -999.9, 9, 0, -1, -7, -8, -9}
)
MEASURED = 10  # a column with at least this many distinct numbers is a measurement
# Ten years. Dates of one study are rarely further apart. Programs that store dates as numbers
# (DATE_NUMBERS) count from days that differ by at least that much, such as 1960 and 1970.
NEAR_DAYS = 3652
# For "no date", databases write these days, or years outside REAL_DATES, such as 0001, 2999 and
# 9999. Other future dates are real: they may be shifted for privacy, or count Buddhist years.
NO_DATES = ("1753-01-01", "1800-01-01", "1899-12-30", "1899-12-31", "1900-01-01", "2099-12-31")
REAL_DATES = ("1200-01-01", "2900-01-01")
MAY_BE_MISSING = "may stand for a missing value"


def placeholder_dates(dates: Numbers) -> Mask:
    """Return the mask of the dates (in days since 2000) that stand for "no date"."""
    first, last, *others = (
        (datetime.date.fromisoformat(text) - ORIGIN).days for text in (*REAL_DATES, *NO_DATES)
    )
    return numpy.isin(dates, others) | (dates < first) | (dates > last)


def known_sample(values: Numbers) -> Numbers:
    """Sample at most ENOUGH numbers, without those that are missing or too large for float32."""
    some = values[:: len(values) // ENOUGH + 1]
    return some[abs(some) <= MAX_NUMBER]


def middle(known: Numbers, column: Column) -> tuple[float, float]:
    """Return the owner's median, and the job's value to compare it with. For a skewed amount, the
    median is that of the positive numbers.
    """
    if column.log_around and (known > 0).any():
        return float(numpy.median(known[known > 0])), column.log_around
    return float(numpy.median(known)), column.log_around or column.typical


def other_unit(known: Numbers, column: Column) -> str:
    """Test whether the numbers probably have another unit than the job's. Return '' if they do not.

    Otherwise return a text for the owner with the ratio of the medians, such as ' (81 times)'. If
    that ratio is not positive and finite, return a space, so that the result is not empty.
    """
    if not len(known) or not column.spread:
        return ""
    median, typical = middle(known, column)
    spread = column.spread
    ratio = median / typical if typical else math.inf
    if column.log_around:
        # A skewed amount is judged by the ratio alone. With few rows, the limit is much wider.
        factor = SKEWED_TIMES if (known > 0).sum() >= MIN_COMPARED_ROWS else SKEWED_TIMES**2
        is_far = median > 0 and not 1 / factor < ratio < factor
        # If the amounts span several powers of ten, their median moves far by chance. So the
        # typical value must also lie outside the middle 60% of the numbers.
        if is_far:
            low, high = numpy.quantile(known[known > 0], [0.2, 0.8])
            is_far = not low <= typical <= high
    else:
        # One sign of another unit: the median is far off, both in spreads and by a factor.
        is_far = abs(median - typical) > FAR_SPREADS * spread and not 1 / FACTOR < ratio < FACTOR
        mean = float(known.mean())
        own_spread = float(known.std())
        # The other sign: the mean and the spread are both far off, and by about the same factor,
        # because a unit scales both alike.
        if not is_far and len(known) >= MIN_COMPARED_ROWS and own_spread and mean * typical > 0:
            factor = mean / typical
            spread_ratio = own_spread / spread
            are_both_far = (
                max(factor, spread_ratio) < 1 / FAR_TIMES or min(factor, spread_ratio) > FAR_TIMES
            )
            is_far = are_both_far and 1 / SIMILAR_TIMES < factor / spread_ratio < SIMILAR_TIMES
    if not is_far:
        return ""
    # Show the ratio with two significant digits, and without an exponent.
    if 0 < ratio < 1:
        return f" ({float(f'{1 / ratio:.2g}'):,.12g} times smaller)"
    return f" ({float(f'{ratio:.2g}'):,.12g} times)" if 0 < ratio < math.inf else " "


def fitting_end(known: Numbers, column: Column) -> str:
    """Return 'first' or 'last' if only the rows at that end of the table seem to have the job's
    unit, as after a change of the unit. Otherwise return ''.
    """
    # The two ends must not overlap.
    if (end_rows := max(MIN_COMPARED_ROWS, len(known) // 10)) > len(known) / 2:
        return ""
    # In a table that is sorted by this column, the ends differ anyway. So require a jump by more
    # than FACTOR between two successive numbers, somewhere between the ends.
    if (differences := numpy.diff(known)).min() >= 0 or differences.max() <= 0:
        middle_magnitudes = numpy.sort(abs(known))[end_rows - 1 : 1 - end_rows]
        lower = middle_magnitudes[:-1]
        upper = middle_magnitudes[1:]
        if not ((lower > 0) & (upper > FACTOR * lower)).any():
            return ""
    ends = {"first": known[:end_rows], "last": known[-end_rows:]}
    fitting = [end for end, some in ends.items() if not other_unit(some, column)]
    low, high = sorted(abs(middle(some, column)[0]) for some in ends.values())
    return fitting[0] if len(fitting) == 1 and high > FACTOR * low else ""


def is_other_coding(own: Sequence[float], jobs: Sequence[float]) -> bool:
    """Whether the owner's and the job's distinct numbers, both sorted, seem to be different codes
    of the same answers: 0 and 1 beside 1 and 2, or 0 to 3 beside 1 to 4."""
    if not 2 <= len(own) == len(jobs) or [*own] == [*jobs] or not are_answers([*own, *jobs]):
        return False
    # Any two different pairs are suspicious. Longer lists must be shifted by exactly 1.
    return len(own) == 2 or {a - b for a, b in zip(own, jobs, strict=True)} in ({1}, {-1})


def are_answers(numbers: Sequence[float]) -> bool:
    """Whether all numbers may be answer codes."""
    return all(abs(value) <= LARGEST_CODE and value == round(value) for value in numbers)


def may_be_other_coding(own: Sequence[float], column: Column) -> bool:
    """Like `is_other_coding`, with less evidence, as when an owner lacks one of the answers."""
    if not own or not are_answers(own) or not column.spread:
        return False
    # The job lists no levels. Then suspect only a column with two answers, if the job's typical
    # value does not lie between them.
    if not (jobs := sorted(column.levels)):
        return len(own) == 2 and not column.log_around and not own[0] <= column.typical <= own[1]
    if len(jobs) < 2 or not are_answers(jobs):
        return False
    # The owner's codes may be shifted by 1, as with 0, 1 or with 3, 4 beside the job's 1, 2, 3.
    is_lower = own[0] == jobs[0] - 1 and own[-1] < jobs[-1]
    return is_lower or (own[-1] == jobs[-1] + 1 and own[0] > jobs[0])


def likely_count(numbers: Numbers, column: Column) -> str:
    """Guess the convention of dates that are stored as numbers, such as 'days from 1970'. Return
    the key of DATE_NUMBERS that brings the dates near the job's dates, or '' if none does.
    """
    median = numpy.median(numbers, keepdims=True)
    days = {convention: float(counted_days(median, convention)[0]) for convention in DATE_NUMBERS}
    best = min(days, key=lambda convention: abs(days[convention] - column.typical))
    is_day = FIRST_DAY <= days[best] <= LAST_DAY
    return best if is_day and not are_far(days[best], column) else ""


def are_far(days: float, column: Column, spreads: float = UNUSUAL) -> bool:
    """Whether dates with the median `days` are far from the job's dates."""
    return abs(days - column.typical) > max(NEAR_DAYS, spreads * column.spread)


def missing_codes(known: Numbers, column: Column | None = None) -> dict[float, int]:
    """Return the numbers that seem to be codes and not measurements, each with its number of rows.
    These are the *heaps*, which are repeated values far from the others, and the usual CODES, for
    which less evidence is enough.
    """
    codes = heaps(known) | usual_codes(known, column)
    # A number that the job lists as an answer is no code, unless it is one of the usual CODES.
    for level in column.levels if column else ():
        if level not in CODES:
            codes.pop(level, None)
    return dict(sorted(codes.items()))


def date_codes(
    cells: Cells, *, is_time: bool = False, explained: Container[str] = ()
) -> dict[str, int]:
    """Return the days that seem to stand for "no date", such as 1970-01-01, each with its number of
    rows.

    These are heaps, and `placeholder_dates`. If the dates give a time to an event (`is_time`), the
    placeholders count as missing anyway, and are not returned. Nor are the `explained` days, which
    the owner has confirmed as real.
    """
    dates = cells.converted(days_of)
    known = known_sample(dates)
    is_placeholder = placeholder_dates(known)
    codes = set(heaps(known[~is_placeholder]))
    if not is_time:
        codes.update(known[is_placeholder].tolist())
    unexplained = sorted(code for code in codes if date_text(code) not in explained)
    return {date_text(code): int((dates == code).sum()) for code in unexplained}


def usual_codes(known: Numbers, column: Column | None = None) -> dict[float, int]:
    """Return the CODES at either end of a column that lie apart from its other numbers, or from the
    job's.

    A code may be in a single row. Stored jobs use this rule to find the missing values among their
    survival times, so it must not change.
    """
    # Missing codes lie at the ends, so the smallest or the largest number must be one.
    if not len(known) or not {float(known.min()), float(known.max())} & CODES:
        return {}
    distinct, counts = numpy.unique(known, return_counts=True)
    if len(distinct) == 1:
        code = float(distinct[0])
        return (
            {code: len(known)} if column and _is_constant_a_code(code, len(known), column) else {}
        )
    rows_by_code: dict[float, int] = {}
    low = 0
    high = len(distinct)
    # 1. Set the possible codes at both ends aside. `distinct[low:high]` is what remains, at least
    # one number. For [-9, -8, 20, 35, 99, 999], that is [20, 35].
    while high - low > 1 and distinct[high - 1] in CODES and distinct[high - 1] >= 9:
        high -= 1
    while high - low > 1 and distinct[low] in CODES and distinct[low] < 0:
        low += 1
    # 2. Test the high candidates from the inside outwards. The first one that lies apart from the
    # numbers below it is a code, and so are all above it. In this way, 99 is found beside 999. If
    # none lies apart, they all count as real numbers again.
    for end in range(high, len(distinct)):
        if _is_above(float(distinct[end]), int(counts[end]), distinct[low:end], counts[low:end]):
            rows_by_code |= dict(zip(distinct[end:].tolist(), counts[end:].tolist(), strict=True))
            high = end
            break
    else:
        high = len(distinct)
    # 3. Do the same at the low end, so that -8 is found beside -9.
    for end in range(low, 0, -1):
        rest = slice(end, high)
        if _is_below(float(distinct[end - 1]), int(counts[end - 1]), distinct[rest], counts[rest]):
            rows_by_code |= dict(zip(distinct[:end].tolist(), counts[:end].tolist(), strict=True))
            break
    # 4. Zero may be a code too, if it is the smallest number apart from negative codes.
    if distinct[low] == 0 and _are_zeros_codes(
        int(counts[low]), distinct[low + 1 : high], counts[low + 1 : high]
    ):
        rows_by_code[0.0] = int(counts[low])
    return dict(sorted(rows_by_code.items()))


def _is_constant_a_code(code: float, rows: int, column: Column) -> bool:
    """Whether `code`, the only number in a column of `rows` rows, is probably a missing code."""
    # With few rows, or if the job expects few or constant numbers, a constant is not surprising.
    # Then only a number of magnitude 9 or more, which the job does not list, is a code.
    if rows < MIN_COMPARED_ROWS or column.levels or not column.spread:
        return code not in column.levels and abs(code) > LARGEST_CODE - 2
    # The column should vary, so any of the CODES is suspicious. Zero is suspicious only if it is
    # more than one spread below the typical value, and the amount is not skewed.
    return code != 0 or (not column.log_around and column.typical > column.spread)


def _is_above(code: float, count: int, rest: Numbers, counts: Places) -> bool:
    """Return whether `code` is further above the other numbers than a long tail explains.

    `count` is its number of rows. `rest` has the distinct numbers below it, sorted, and `counts`
    has the rows of each.
    """
    gap = code - rest[-1]
    span = rest[-1] - rest[0]
    # This is the code 9. It counts only if it is in several rows, well above small answer codes.
    if code < min(_HIGH_CODES):
        return bool(count >= 3 and gap > max(span, 3) and are_answers(rest.tolist()))
    # A column with few distinct numbers, such as doses, may have large gaps anyway.
    if len(rest) < MEASURED:
        return bool(gap > 3 * span and gap > code / 2)
    # In a measurement, the gap must exceed the range of the other numbers. A tenth of that is
    # enough if the code has more rows than the three largest other numbers together.
    return bool(gap > span or (count >= 3 and gap > span / 10 and count > counts[-3:].sum()))


def _is_below(code: float, count: int, rest: Numbers, counts: Places) -> bool:
    """Return whether the negative `code` lies apart from the numbers above it. The arguments are as
    in `_is_above`.
    """
    gap = rest[0] - code
    span = rest[-1] - rest[0]
    # Other numbers are negative too, so only a code such as -99, far below them, counts.
    if rest[0] < 0:
        return bool(code < -LARGEST_CODE and gap > span)
    # -1 also occurs in scales and differences. So it counts only in a measurement, and only after a
    # gap or in far more rows than the next number.
    if code == -1:
        return bool(len(rest) >= MEASURED and (gap > 2 or count > 3 * counts[0]))
    return bool(gap > 1)


def _are_zeros_codes(count: int, rest: Numbers, counts: Places) -> bool:
    """Whether zeros stand for missing values: there are more than a few, and the other values stay
    far from 0, as a blood pressure does."""
    if len(rest) < MEASURED or count < max(3, counts.sum() / 200):
        return False
    mean = numpy.average(rest, weights=counts)
    spread = math.sqrt(numpy.average((rest - mean) ** 2, weights=counts))
    return bool(rest[0] > mean / 4 and mean > 3.5 * spread)


def code_question(name: str, codes: Mapping[str, int], *, are_numbers: bool) -> Message:
    """Ask an owner whether the `codes`, given with their numbers of rows, are missing values."""
    # Each answer is worded for the configuration file, for the page, and as command-line flags.
    column = toml_value(name)
    listed = f"[{', '.join(codes)}]" if are_numbers else toml_value(list(codes))
    as_missing = FlagAnswer(
        f"if so, write under [data.missing]: {column} = {listed}",
        page=f"if so, {AS_MISSING}",
        field="missing",
        flags="if so, give " + shell.join(["--missing", f"{name}={','.join(codes)}"]),
    )
    # The owner confirms a value as real by mapping it to itself.
    pairs = ", ".join(f"{toml_value(code)} = {toml_value(code)}" for code in codes)
    recodings = []
    for code in codes:
        recodings += ["--recode", f"{name}:{code}={code}"]
    setting = f"if it is real, write under [data.values]: {column} = {{{pairs}}}"
    flags = f"if it is real, give {shell.join(recodings)}"
    page = "if it is real, answer the question about it"
    if are_numbers:
        argument = shell.quote(f"{name}:{list(codes)[-1]}=NUMBER")
        setting += "; if it stands for another number, write that on the left"
        flags += f"; if it stands for another number, give --recode {argument}"
        page = "if it is real or stands for another number, answer the question about it"
    return Message(about_codes(codes), as_missing, FlagAnswer(setting, page, flags=flags))


def about_codes(codes: Mapping[float, int] | Mapping[str, int]) -> str:
    """Describe suspected codes: '0 (49 rows) may stand for a missing value'."""
    shown = []
    for code, count in codes.items():
        text = code if isinstance(code, str) else number_text(code)
        shown.append(f"{text} ({counted(count, 'row')})")
    return f"{' and '.join(shown)} {MAY_BE_MISSING}"
