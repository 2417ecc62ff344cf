"""Finds the columns whose meaning depends on a *qualifier*: another column of the same row.

    glucose,glucose_unit,pain___1,pain___2,symptoms_complete
    7.0,mmol/L,0,0,0

A column of units qualifies a measurement. The status of a REDCap form qualifies its checkboxes,
which are exported as 0 also if the form was never filled in.

Only the headings decide which columns are meant, so that all chunks of a long file agree. The
owner's stored words for a qualifier's cells rely on these rules, so they must not change.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Iterable, Iterator, Mapping
from functools import cached_property

import numpy

from gossipd.inputs.columns import is_missing, plain, yes_or_no
from gossipd.inputs.missing_words import is_missing_word
from gossipd.inputs.units import is_unit
from learner.data.tables.files.cells import Cells, Mask
from learner.job.own_words import BOXES_UNKNOWN, multiple_in

NO_UNIT = "(no unit)"  # in the owner's words, this stands for the blank cells among units
# The next patterns and words match headings after `plain`: in lower case, and without separators.
UNIT_WORD = "units?|uom|einheit|unité|unidad|unità|eenheid"
# This captures the measurement in glucose_unit, unit_of_glucose, or CDISC's LBORRESU and LBSTRESU.
UNIT_HEADING = re.compile(rf"(.*?)(?:{UNIT_WORD})|(?:{UNIT_WORD})(?:of)?(.+)|(..(?:or|st)res)u")
# What a measurement's heading may have in addition, as in glucose_value.
VALUE_ENDINGS = ("", "value", "val", "num", "result", "wert", "sys", "dia", "systolic", "diastolic")
# In a laboratory's export, such columns may stand between a measurement and its unit.
ANNOTATION = re.compile(
    r".*(flag|comment|method|specimen|interpretation)s?"
    r"|(range|ref(erence)?)(range)?(low|high|lower|upper)?"
)
# REDCap's headings, in its raw export and in its export with labels. In the latter, every status
# is called "Complete?", and our reader adds the column's number.
FORM_STATUS = re.compile(r".+_complete|Complete\?( \(column \d+\))?")
CHECKBOX = re.compile(r".+___\w+|.*\(choice=.*\)", re.DOTALL)


class Headings:
    """A table's headings, indexed so that a qualifier finds its columns without reading them all.
    Make it once for a table: a laboratory's export has thousands of qualifiers.
    """

    def __init__(self, headings: Iterable[str]) -> None:
        self._headings = list(headings)
        self._places = {heading: place for place, heading in enumerate(self._headings)}

    @cached_property
    def _by_plain_name(self) -> dict[str, list[str]]:
        by_name: dict[str, list[str]] = {}
        for heading in self._headings:
            by_name.setdefault(plain(heading), []).append(heading)
        return by_name

    def called(self, plain_names: Iterable[str]) -> list[str]:
        """Return the headings that have one of these names after `plain`, in the table's order."""
        found = {heading for name in plain_names for heading in self._by_plain_name.get(name, ())}
        return sorted(found, key=self._places.__getitem__)

    def before(self, heading: str) -> Iterator[str]:
        """Yield the headings to the left of this one, the nearest first."""
        for place in reversed(range(self._places[heading])):
            yield self._headings[place]

    def after(self, heading: str) -> str | None:
        """Return the heading to the right of this one."""
        place = self._places[heading] + 1
        return self._headings[place] if place < len(self._headings) else None


def is_unit_heading(heading: str, headings: Headings) -> bool:
    """Whether a heading announces units: glucose_unit, or weight_unit_v1 beside weight_v1."""
    return bool(UNIT_HEADING.fullmatch(plain(heading)) or named_measurements(heading, headings))


def named_measurements(qualifier: str, headings: Headings) -> list[str]:
    """Return the measurements that the heading of a column of units names, such as glucose for
    glucose_unit. The list is empty if the headings give no evidence.
    """
    name = plain(qualifier)
    if re.fullmatch(UNIT_WORD, name):
        return _adjacent_values(qualifier, headings)
    # Remove the word for unit, wherever it stands: weight_unit_v1 names weight_v1. Without
    # separators, unit_sodium also reads as "units" and "odium", so try both ways to cut it.
    names = []
    for word in re.finditer(UNIT_WORD, name):
        stem = name[: word.start()]
        for rest in (name[word.end() :], name[word.start() :].removeprefix("unit")):
            names += [start + rest for start in _with_value_endings(stem)]
            names += _with_value_endings(stem + rest)
    if parts := UNIT_HEADING.fullmatch(name):
        names += _with_value_endings("".join(parts.groups("")))
    return [other for other in headings.called(names) if other != qualifier]


def _with_value_endings(stem: str) -> list[str]:
    """Return the plain names that the measurement `stem` may have."""
    names = [stem + ending for ending in VALUE_ENDINGS]
    if stem.endswith("stres"):  # CDISC's LBSTRESN and LBSTRESC
        names += [f"{stem}n", f"{stem}c"]
    return names


def _adjacent_values(qualifier: str, headings: Headings) -> list[str]:
    """Return the measurements of a column that is just called "unit": the headings such as "result"
    or "systolic" right before it, or else a heading "value" right after it. Further away, such a
    heading is a variable of its own."""
    values: list[str] = []
    for heading in _before(qualifier, headings):
        if plain(heading) not in VALUE_ENDINGS:
            break
        values.insert(0, heading)
    if values:
        return values
    following = headings.after(qualifier)
    return [following] if following and plain(following) in ("value", "wert") else []


def measurements_of(qualifier: str, headings: Headings) -> list[str]:
    """Like `named_measurements`, but without evidence, guess the column before the units."""
    nearest = itertools.islice(_before(qualifier, headings), 1)
    return named_measurements(qualifier, headings) or list(nearest)


def _before(qualifier: str, headings: Headings) -> Iterator[str]:
    """Yield the headings before a qualifier, the nearest first, without annotations."""
    for heading in headings.before(qualifier):
        if not ANNOTATION.fullmatch(plain(heading)):
            yield heading


def is_blank(cell: str) -> bool:
    """Whether a cell in a column of units is empty, or has a word for a missing value."""
    return is_missing(cell) or is_missing_word(cell)


def checkboxes_of(status: str, headings: Headings) -> list[str]:
    """Return the checkboxes of a form. Its status is its last column."""
    checkboxes: list[str] = []
    for heading in headings.before(status):
        if FORM_STATUS.fullmatch(heading):
            break
        if CHECKBOX.fullmatch(heading):
            checkboxes.insert(0, heading)
    return checkboxes


def unfilled_rows(columns: Mapping[str, Cells], status: str, cell: str, headings: Headings) -> Mask:
    """Return the rows in which a form was never filled in. There the column `status` is empty or
    has `cell`, such as "0" for incomplete, and the checkboxes say only no. A tick shows that a form
    was filled in, whatever its status.
    """
    rows = columns[status].rows_with([cell, ""])
    has_no = numpy.zeros_like(rows)
    for heading in checkboxes_of(status, headings):
        answers = columns[heading].converted(yes_or_no)  # 1, −1, or NaN for neither
        rows &= answers != 1
        has_no |= answers == -1
    return rows & has_no


def changes_others(heading: str, cell: str, meaning: str, headings: Headings) -> bool:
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
