"""Detects likely mistakes in a table column whose cells are all valid numbers: another unit,
another coding of the answers, days counted from another year, or a code for missing values.

The owner's numbers are compared with what the job says about the column: its `typical` value and
`spread` (standard deviation), its `levels` if it has only a few numbers, and its `log_around` if it
is a skewed amount. `known` is always the numbers that are not missing. A *heap* is a repeated value
far from the others (`heaps`).

Rules kept here:
- a site may simply have other patients, so a shifted mean alone raises no suspicion;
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

# The numbers seem to have another unit in two cases. Either their median is FAR_SPREADS spreads and
# a FACTOR away from the typical value. Or both their mean and their spread differ from the job's by
# a factor of FAR_TIMES, and these two factors agree within SIMILAR_TIMES. A ward of old patients
# fits neither case.
FAR_SPREADS = 3.0
FACTOR = 2.0
FAR_TIMES = 5.0
SIMILAR_TIMES = 3.0
# The limit for the median of a skewed amount: a factor of 10, divided by the 1.5 that the rounding
# of `log_around` may cause.
SKEWED_TIMES = 6.5
MIN_COMPARED_ROWS = 20  # with fewer rows, only the median is compared
ENOUGH = 100_000  # no comparison uses more rows
LARGEST_CODE = 10  # the largest code of an answer, such as 1 = male, 2 = female
# The numbers that forms and statistics programs use for "unknown", "refused" and "does not apply".
_HIGH = {nines - less for nines in (99, 999, 9999, 99999, 999999) for less in (0, 1, 2)}
_HIGH |= {int(digit * count) for digit in "78" for count in (2, 3, 4, 5)}
CODES = frozenset({*_HIGH, *(-code for code in _HIGH), 999.9, -999.9, 9, 0, -1, -7, -8, -9})
MEASURED = 10  # a column with at least this many distinct numbers is a measurement
# Ten years. Dates of one study are rarely further apart, and the closest origins in DATE_NUMBERS
# differ by that much.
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
    """Sample about ENOUGH of the numbers, without those that are missing or too large to compute
    with.
    """
    some = values[:: len(values) // ENOUGH + 1]
    return some[abs(some) <= MAX_NUMBER]


def middle(known: Numbers, column: Column) -> tuple[float, float]:
    """Return the owner's median, and the job's value to compare it with."""
    if column.log_around and (known > 0).any():
        return float(numpy.median(known[known > 0])), column.log_around
    return float(numpy.median(known)), column.log_around or column.typical


def other_unit(known: Numbers, column: Column) -> str:
    """If the numbers probably have another unit than the job's, return their ratio as a text, such
    as ' (81 times)', or ' ' if there is no positive ratio. Otherwise return ''.
    """
    if not len(known) or not column.spread:
        return ""
    (median, typical) = middle(known, column)
    spread = column.spread
    ratio = median / typical if typical else math.inf
    if column.log_around:
        times = SKEWED_TIMES if (known > 0).sum() >= MIN_COMPARED_ROWS else SKEWED_TIMES**2
        is_far = median > 0 and not 1 / times < ratio < times
        if is_far:  # the median of amounts over several powers of ten moves far by chance
            low, high = numpy.quantile(known[known > 0], [0.2, 0.8])
            is_far = not low <= typical <= high
    else:
        is_far = abs(median - typical) > FAR_SPREADS * spread and not 1 / FACTOR < ratio < FACTOR
        mean = float(known.mean())
        own_spread = float(known.std())
        if not is_far and len(known) >= MIN_COMPARED_ROWS and own_spread and mean * typical > 0:
            times = mean / typical
            wider = own_spread / spread
            both = max(times, wider) < 1 / FAR_TIMES or min(times, wider) > FAR_TIMES
            is_far = both and 1 / SIMILAR_TIMES < times / wider < SIMILAR_TIMES
    if not is_far:
        return ""
    if 0 < ratio < 1:
        return f" ({float(f'{1 / ratio:.2g}'):,.12g} times smaller)"
    return f" ({float(f'{ratio:.2g}'):,.12g} times)" if 0 < ratio < math.inf else " "


def fitting_end(known: Numbers, column: Column) -> str:
    """Return 'first' or 'last' if only the rows at that end of the table seem to have the job's
    unit, as after a change of the unit. Otherwise return ''.
    """
    if (count := max(MIN_COMPARED_ROWS, len(known) // 10)) > len(known) / 2:
        return ""
    # In a table that is sorted by this column, the ends differ anyway.
    if (steps := numpy.diff(known)).min() >= 0 or steps.max() <= 0:
        inner = numpy.sort(abs(known))[count - 1 : 1 - count]
        if not ((inner[:-1] > 0) & (inner[1:] > FACTOR * inner[:-1])).any():  # so require a jump
            return ""
    ends = {"first": known[:count], "last": known[-count:]}
    fitting = [end for end, some in ends.items() if not other_unit(some, column)]
    low, high = sorted(abs(middle(some, column)[0]) for some in ends.values())
    return fitting[0] if len(fitting) == 1 and high > FACTOR * low else ""


def is_other_coding(own: Sequence[float], jobs: Sequence[float]) -> bool:
    """Whether two sorted lists of different numbers seem to be codes of the same answers: 0 and 1
    beside 1 and 2, or 0 to 3 beside 1 to 4."""
    if not 2 <= len(own) == len(jobs) or [*own] == [*jobs] or not are_answers([*own, *jobs]):
        return False
    return len(own) == 2 or {a - b for a, b in zip(own, jobs, strict=True)} in ({1}, {-1})


def are_answers(numbers: Sequence[float]) -> bool:
    """Whether numbers are like the codes of answers on a form."""
    return all(abs(value) <= LARGEST_CODE and value == round(value) for value in numbers)


def may_be_other_coding(own: Sequence[float], column: Column) -> bool:
    """Like `is_other_coding`, with less evidence, as when an owner lacks one of the answers."""
    if not own or not are_answers(own) or not column.spread:
        return False
    if not (jobs := sorted(column.levels)):  # two answers, where the job has others or an amount
        return len(own) == 2 and not column.log_around and not own[0] <= column.typical <= own[1]
    if len(jobs) < 2 or not are_answers(jobs):
        return False
    is_lower = own[0] == jobs[0] - 1 and own[-1] < jobs[-1]
    return is_lower or (own[-1] == jobs[-1] + 1 and own[0] > jobs[0])


def likely_count(numbers: Numbers, column: Column) -> str:
    """Guess how dates that are stored as numbers count: return the key of DATE_NUMBERS that brings
    them near the job's dates, or ''.
    """
    median = numpy.median(numbers, keepdims=True)
    days = {count: float(counted_days(median, count)[0]) for count in DATE_NUMBERS}
    best = min(days, key=lambda count: abs(days[count] - column.typical))
    is_day = FIRST_DAY <= days[best] <= LAST_DAY
    return best if is_day and not are_far(days[best], column) else ""


def are_far(days: float, column: Column, spreads: float = UNUSUAL) -> bool:
    """Whether dates with this median are of another time than the job's."""
    return abs(days - column.typical) > max(NEAR_DAYS, spreads * column.spread)


def missing_codes(known: Numbers, column: Column | None = None) -> dict[float, int]:
    """Return the numbers that seem to be codes and not measurements, each with its number of rows.
    These are heaps of any value, and the usual CODES, for which less evidence is enough.
    """
    codes = heaps(known) | usual_codes(known, column)
    # A number that the job lists as an answer is no code.
    for level in column.levels if column else ():
        if level not in CODES:
            codes.pop(level, None)
    return dict(sorted(codes.items()))


def date_codes(
    cells: Cells, *, is_time: bool = False, explained: Container[str] = ()
) -> dict[str, int]:
    """Return the days that seem to stand for "no date", such as 1970-01-01, each with its number of
    rows.

    `is_time` is true if the dates give a time to an event; the usual placeholders then count as
    missing anyway, and are not returned. The owner has confirmed that the `explained` days are
    real.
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

    One row is enough. Stored jobs read their survival times by this rule, so it must not change.
    """
    if not len(known) or not {float(known.min()), float(known.max())} & CODES:
        return {}
    different, counts = numpy.unique(known, return_counts=True)
    if len(different) == 1:
        code = float(different[0])
        return (
            {code: len(known)} if column and _is_constant_a_code(code, len(known), column) else {}
        )
    rows_by_code: dict[float, int] = {}
    low = 0
    high = len(different)
    # Test from the inside outwards, so that -9 is found beside -8, and 99 beside 999.
    while high - low > 1 and different[high - 1] in CODES and different[high - 1] >= 9:
        high -= 1
    while high - low > 1 and different[low] in CODES and different[low] < 0:
        low += 1
    for end in range(high, len(different)):
        if _is_above(float(different[end]), int(counts[end]), different[low:end], counts[low:end]):
            rows_by_code |= dict(zip(different[end:].tolist(), counts[end:].tolist(), strict=True))
            high = end
            break
    else:
        high = len(different)
    for end in range(low, 0, -1):
        rest = slice(end, high)
        if _is_below(
            float(different[end - 1]), int(counts[end - 1]), different[rest], counts[rest]
        ):
            rows_by_code |= dict(zip(different[:end].tolist(), counts[:end].tolist(), strict=True))
            break
    if different[low] == 0 and _are_zeros_codes(
        int(counts[low]), different[low + 1 : high], counts[low + 1 : high]
    ):
        rows_by_code[0.0] = int(counts[low])
    return dict(sorted(rows_by_code.items()))


def _is_constant_a_code(code: float, rows: int, column: Column) -> bool:
    """Whether a number that fills every row is probably a code,
    in a column that varies in the job."""
    if rows < MIN_COMPARED_ROWS or column.levels or not column.spread:
        return code not in column.levels and abs(code) > LARGEST_CODE - 2
    return code != 0 or (not column.log_around and column.typical > column.spread)


def _is_above(code: float, count: int, rest: Numbers, counts: Places) -> bool:
    """Whether a code is further above the other numbers than a long tail explains."""
    gap = code - rest[-1]
    span = rest[-1] - rest[0]
    if code < min(_HIGH):
        return bool(count >= 3 and gap > max(span, 3) and are_answers(rest.tolist()))
    if len(rest) < MEASURED:  # a few doses or shares may be far apart
        return bool(gap > 3 * span and gap > code / 2)
    return bool(gap > span or (count >= 3 and gap > span / 10 and count > counts[-3:].sum()))


def _is_below(code: float, count: int, rest: Numbers, counts: Places) -> bool:
    gap = rest[0] - code
    span = rest[-1] - rest[0]
    if rest[0] < 0:
        return bool(code < -LARGEST_CODE and gap > span)
    if code == -1:  # also a step of scales and differences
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
    """Ask an owner whether the `codes` are missing values. `codes` has the number of rows of
    each.
    """
    column = toml_value(name)
    listed = f"[{', '.join(codes)}]" if are_numbers else toml_value(list(codes))
    as_missing = FlagAnswer(
        f"if so, write under [data.missing]: {column} = {listed}",
        page=f"if so, {AS_MISSING}",
        field="missing",
        flags="if so, give " + shell.join(["--missing", f"{name}={','.join(codes)}"]),
    )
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
