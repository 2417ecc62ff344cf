"""Finds the columns whose meaning depends on a *qualifier*: another column of the same row.

    glucose,glucose_unit,pain___1,pain___2,symptoms_complete
    7.0,mmol/L,0,0,0

A column of units qualifies a measurement. The status of a REDCap form qualifies its checkboxes,
which are exported as 0 also if the form was never filled in.

Only the headings decide which columns are meant, so that all chunks of a long file agree. The
owner's stored words for a qualifier's cells rely on these rules, so they must not change.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

import numpy

from gossipd.inputs.columns import is_missing, plain, yes_or_no
from gossipd.inputs.missing_words import is_missing_word
from gossipd.inputs.units import is_unit
from learner.data.tables.files.cells import Cells, Mask
from learner.job.own_words import BOXES_UNKNOWN, multiple_in

NO_UNIT = "(no unit)"  # in the owner's words, this stands for the blank cells among units
# The next four patterns match headings after `plain`: in lower case, and without separators.
UNIT_WORD = "units?|uom|einheit|unité|unidad|unità|eenheid"
# This captures the measurement in glucose_unit, unit_of_glucose, or CDISC's LBORRESU and LBSTRESU.
UNIT_HEADING = re.compile(rf"(.*?)(?:{UNIT_WORD})|(?:{UNIT_WORD})(?:of)?(.+)|(..(?:or|st)res)u")
# What a measurement's heading may have in addition, as in glucose_value or CDISC's LBSTRESN.
VALUE_ENDING = "(value|val|num|result|wert|sys|dia|systolic|diastolic|(?<=stres)[nc])?"
# In a laboratory's export, such columns may stand between a measurement and its unit.
ANNOTATION = re.compile(
    r".*(flag|comment|method|specimen|interpretation)s?"
    r"|(range|ref(erence)?)(range)?(low|high|lower|upper)?"
)
# REDCap's headings, in its raw export and in its export with labels. In the latter, every status
# is called "Complete?", and our reader adds the column's number.
FORM_STATUS = re.compile(r".+_complete|Complete\?( \(column \d+\))?")
CHECKBOX = re.compile(r".+___\w+|.*\(choice=.*\)", re.DOTALL)


def is_unit_heading(heading: str, headings: Sequence[str]) -> bool:
    """Whether a heading announces units: glucose_unit, or weight_unit_v1 beside weight_v1."""
    return bool(UNIT_HEADING.fullmatch(plain(heading)) or named_measurements(heading, headings))


def named_measurements(qualifier: str, headings: Sequence[str]) -> list[str]:
    """Return the measurements that the heading of a column of units names, such as glucose for
    glucose_unit. The list is empty if the headings give no evidence.
    """
    name = plain(qualifier)
    if re.fullmatch(UNIT_WORD, name):
        return _adjacent_values(qualifier, headings)
    # Remove the word for unit, wherever it stands: weight_unit_v1 names weight_v1. Without
    # separators, unit_sodium also reads as "units" and "odium", so try both ways to cut it.
    patterns = []
    for word in re.finditer(UNIT_WORD, name):
        stem = re.escape(name[: word.start()])
        for rest in (name[word.end() :], name[word.start() :].removeprefix("unit")):
            suffix = re.escape(rest)
            patterns += [stem + VALUE_ENDING + suffix, stem + suffix + VALUE_ENDING]
    if parts := UNIT_HEADING.fullmatch(name):
        patterns.append(re.escape("".join(parts.groups(""))) + VALUE_ENDING)
    if not patterns:
        return []
    pattern = re.compile("|".join(patterns))
    return [other for other in headings if other != qualifier and pattern.fullmatch(plain(other))]


def _adjacent_values(qualifier: str, headings: Sequence[str]) -> list[str]:
    """Return the measurements of a column that is just called "unit": the headings such as "result"
    or "systolic" right before it, or else a heading "value" right after it. Further away, such a
    heading is a variable of its own."""
    values: list[str] = []
    for heading in reversed(_before(qualifier, headings)):
        if not re.fullmatch(VALUE_ENDING, plain(heading)):
            break
        values.insert(0, heading)
    following = headings[headings.index(qualifier) + 1 :][:1]
    return values or [heading for heading in following if plain(heading) in ("value", "wert")]


def measurements_of(qualifier: str, headings: Sequence[str]) -> list[str]:
    """Like `named_measurements`, but without evidence, guess the column before the units."""
    return named_measurements(qualifier, headings) or _before(qualifier, headings)[-1:]


def _before(qualifier: str, headings: Sequence[str]) -> list[str]:
    """Return the headings before a qualifier, without annotations."""
    before = headings[: headings.index(qualifier)]
    return [heading for heading in before if not ANNOTATION.fullmatch(plain(heading))]


def is_blank(cell: str) -> bool:
    """Whether a cell in a column of units is empty, or has a word for a missing value."""
    return is_missing(cell) or is_missing_word(cell)


def checkboxes_of(status: str, headings: Sequence[str]) -> list[str]:
    """Return the checkboxes of a form. Its status is its last column."""
    checkboxes: list[str] = []
    for heading in reversed(headings[: headings.index(status)]):
        if FORM_STATUS.fullmatch(heading):
            break
        if CHECKBOX.fullmatch(heading):
            checkboxes.insert(0, heading)
    return checkboxes


def unfilled_rows(columns: Mapping[str, Cells], status: str, cell: str) -> Mask:
    """Return the rows in which a form was never filled in. There the column `status` is empty or
    has `cell`, such as "0" for incomplete, and the checkboxes say only no. A tick shows that a form
    was filled in, whatever its status.
    """
    rows = columns[status].rows_with([cell, ""])
    has_no = numpy.zeros_like(rows)
    for heading in checkboxes_of(status, list(columns)):
        answers = columns[heading].converted(yes_or_no)  # 1, −1, or NaN for neither
        rows &= answers != 1
        has_no |= answers == -1
    return rows & has_no


def changes_others(heading: str, cell: str, meaning: str, headings: Sequence[str]) -> bool:
    """Whether the owner's word, which reads `cell` as `meaning`, changes other columns of its rows.

    Three kinds do. BOXES_UNKNOWN makes the checkboxes of `unfilled_rows` missing. A unit for
    NO_UNIT says what blank cells mean. A multiple, such as '18 x mg/dL', converts the measurements.
    """
    if meaning == BOXES_UNKNOWN:
        return FORM_STATUS.fullmatch(heading) is not None
    if cell == NO_UNIT:
        return meaning != NO_UNIT
    if multiple_in(meaning) is None:
        return False
    # A multiple counts only for units: elsewhere, '2 x daily' may be a category's value.
    return is_unit_heading(heading, headings) or is_quotient(cell)


def is_quotient(cell: str) -> bool:
    """Whether a cell is surely a unit, as mg/dL is. M, PA and A/G may mean something else."""
    return "/" in cell and cell[0].islower() and is_unit(cell)
