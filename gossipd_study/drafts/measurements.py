"""Draft a column of numbers: its unit, and the scale by which the model reads it.

The model sees (number - typical) / spread. A column with few different numbers also lists them as
`levels`, so that another owner's different coding is noticed. With `flag`, the model gets a second
input that says whether the cell is empty.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping
from dataclasses import replace

import numpy

from gossipd.inputs.columns import SIGNS, UNIT, days, number, one_line, plain
from gossipd.inputs.units import unit_in
from gossipd.messages import Message
from gossipd_study.drafts import meanings
from gossipd_study.drafts.column_draft import Draft, left_out
from learner.data.tables import suspicions
from learner.data.tables.encoding import logarithms
from learner.data.tables.files.cells import Cells, Numbers
from learner.data.tables.files.notation import MOSTLY
from learner.data.tables.groups import RECORD, WHO
from learner.data.tables.unread_amounts import MAX_NUMBER
from learner.job.columns import Column
from learner.job.scales import rounded

FEW_VALUES = 20  # up to so many different values, a column may be a set of classes
MAX_LEVELS = 10
MAX_SKEWNESS = 2.0  # that of an exponential distribution; beyond it, logarithms are taken
SAMPLED_ROWS = 100_000  # enough to judge a column's levels and skewness
TEXT_AFTER_NUMBER = re.compile(r"[\d.]\s?([^\W\d_][^\d]{0,9}|%)$")  # the kg of '70 kg'
SKEWED = Message(
    "skewed: typical and spread are those of its logarithm",
    page="a few values are very large, so the model reads this column on a logarithmic scale",
)


def read_numbers(cells: Cells, column: Column) -> Numbers:
    """Read cells as numbers in the column's unit, or as days for a date. Other cells become NaN."""
    if cells.numbers is not None:
        return cells.numbers
    if column.kind == "date":
        return cells.converted(days)
    return cells.converted(lambda text: number(text, column.unit))


def are_mostly_read(values: Numbers, counts: Mapping[str, int]) -> bool:
    """Return whether nearly all (MOSTLY: 90 %) of the filled cells in `counts` became numbers."""
    return int((~numpy.isnan(values)).sum()) >= MOSTLY * sum(counts.values())


def scaled_column(kind: str, unit: str, values: Numbers) -> Column:
    """Return a column with the rounded mean and spread of these values.

    The first digit of the spread is enough for scaling, and one record rarely changes it."""
    values = _without_overflows(values)
    typical, spread = rounded(float(values.mean()), float(values.std()))
    return Column(kind, unit=unit, typical=typical, spread=spread)


def _without_overflows(values: Numbers) -> Numbers:
    """Drop numbers such as 1e300, which have no square. The owner is asked about them later."""
    usable = values[abs(values) <= MAX_NUMBER]
    return usable if len(usable) else numpy.zeros(1)


def draft_number(heading: str, values: Numbers, unit: str) -> Draft:
    """Draft an input from its numbers, none of which is NaN. Serial numbers are left out."""
    values = _without_overflows(values)
    are_whole = bool((values == values.round()).all())
    if are_whole and (why := _why_serial_number(heading, values)):
        return left_out(why)

    sample = values[:: len(values) // SAMPLED_ROWS + 1]
    levels = numpy.unique(sample)
    if len(levels) <= MAX_LEVELS:
        levels = numpy.unique(values)  # the sample may have missed a rare one
    if len(levels) <= 2:
        return Draft(_two_level_column(values, levels, unit))
    if values.min() >= 0 and _is_skewed(sample):
        median = float(f"{numpy.median(sample[sample > 0]):.0e}")  # its first digit
        # `logarithms` is ln(1 + 4 * value / median), so zeros are allowed.
        column = scaled_column("number", unit, logarithms(values, median))
        return Draft(replace(column, log_around=median, flag=True), SKEWED)
    column = replace(scaled_column("number", unit, values), flag=True)
    if are_whole and len(levels) <= MAX_LEVELS:
        column = replace(column, levels=tuple(levels.tolist()))
    return Draft(column)


def _why_serial_number(heading: str, values: Numbers) -> str:
    """Say why whole numbers only identify their rows; '' if they do not."""
    if len(values) <= FEW_VALUES or len(numpy.unique(values)) < len(values):
        return ""
    if numpy.ptp(values) == len(values) - 1:  # all different, and without a gap
        return "numbers the rows"
    # Headings such as 'Case No.' (RECORD) or 'patient' (WHO).
    names_record = RECORD.search(UNIT.sub("", heading).strip()) or RECORD.search(heading.lower())
    names_person = WHO.fullmatch(plain(heading))
    if names_record or names_person:
        return "has another number in each row, like a record's"
    return ""


def _two_level_column(values: Numbers, levels: Numbers, unit: str) -> Column:
    """Scale a column with one or two different numbers like a yes/no.

    With 1 in 70 % of the rows and 2 in the rest, `typical` is 1.3 and `spread` their distance,
    1."""
    low = float(levels[0])
    distance = float(f"{levels[-1] - levels[0]:.6g}")
    share_of_high = round(float((values > low).mean()), 1)
    typical = float(f"{low + distance * share_of_high:.12g}")  # without float noise
    return Column(
        "number",
        unit=unit,
        typical=typical,
        spread=distance or 1.0,
        flag=True,
        levels=tuple(levels.tolist()),
    )


def _is_skewed(amounts: Numbers) -> bool:
    """Return whether amounts, which are not negative, have a long tail of large ones."""
    if amounts.max() == 0:
        return False
    centred = amounts / amounts.max()  # so that the third powers do not overflow
    centred -= centred.mean()
    return bool((centred**3).mean() > MAX_SKEWNESS * (centred**2).mean() ** 1.5)


def unit_of_cells(heading: str, counts: Mapping[str, int]) -> str:
    """Find the unit in a column's heading, or beside its numbers; '' if there is none."""
    if unit := unit_in(one_line(heading)):
        return unit
    rows = sum(counts.values())

    # A known unit counts even if only some numbers have it. That needs many different values
    # (MEASURED): among a few, '3a' is a tumour stage and not 3 with a unit.
    if len(counts) >= suspicions.MEASURED and (units := meanings.count_units(counts)):
        unit, count = units.most_common(1)[0]
        is_main_unit = count >= MOSTLY * units.total()
        is_frequent = count > (1 - MOSTLY) * rows
        if is_main_unit and is_frequent:
            return unit if unit.isprintable() and unit not in SIGNS else ""  # SIGNS: %, currencies

    # Any other text counts if it follows nearly all numbers.
    bare_numbers = sum(count for text, count in counts.items() if number(text) is not None)
    if bare_numbers > rows / 2:
        return ""
    suffixes = Counter(match[1].strip() for match in map(TEXT_AFTER_NUMBER.search, counts) if match)
    if not suffixes:
        return ""
    unit, count = suffixes.most_common(1)[0]
    return unit if count >= MOSTLY * len(counts) and unit.isprintable() else ""
