"""Asks an owner about cells that change what other columns mean, such as a second unit.

A *qualifier* is a column with a measurement's units, or with the status of a form of checkboxes.
The owner answers by giving the cell a meaning in `own.values`. Until then nothing is converted,
and a table with a second unit is refused.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

import numpy

from gossipd.inputs.columns import UNSEEN, folded, is_missing, number, one_line, plain
from gossipd.inputs.units import is_unit, unit_in
from gossipd.messages import Message
from gossipd.system import shell
from learner.data.messages import FlagAnswer
from learner.data.tables import qualifiers
from learner.data.tables.files.cells import Cells, Mask
from learner.data.tables.files.notation import named
from learner.data.tables.own_codes import by_column
from learner.data.tables.qualifiers import NO_UNIT, Headings
from learner.data.tables.suspicions import are_answers, known_sample
from learner.job.columns import Column, OwnTable
from learner.job.own_words import BOXES_UNKNOWN, OwnWords, multiple_text, word_pairs
from learner.schema import toml_value

# Remedies for which the owner must change the file.
OTHER_COLUMN = "if the units belong to another column, change their heading to COLUMN_unit"
NAME_COLUMN = "if the model uses these numbers, change the heading of the units to COLUMN_unit"
NO_FACTOR = "convert these temperatures in your file, because that needs more than a factor"
TEMPERATURES = frozenset("CFK")  # Celsius, Fahrenheit and Kelvin


@dataclass(frozen=True, slots=True)
class QualifierDoubt:
    """An open question about one cell of a qualifier."""

    heading: str  # of the qualifier
    cell: str  # an unexpected unit, NO_UNIT for a blank one, or the status of an incomplete form
    rows: int  # the number of rows in doubt
    # The headings of the columns that the answer changes; empty if no measurement was found.
    qualified: tuple[str, ...]
    unit: str = ""  # the unit that they should have; '' for a form
    # Whether the heading names no measurement, so that the column before it is assumed.
    is_by_position: bool = False

    @property
    def finding(self) -> str:
        """What is in doubt. It has no count, so that all chunks of a file say the same."""
        if not self.qualified:
            return f"has the units {self.unit} and {self.cell}, but it is unclear of which numbers"
        columns = named(self.qualified)
        if self.cell == NO_UNIT:
            return f"{columns} has numbers without a unit, which count as {self.unit}"
        if self.unit:
            return f"{columns} has numbers in the unit {self.cell}, which count as {self.unit}"
        return f"the boxes {columns} count as no also in incomplete forms without any tick"

    @property
    def is_misread(self) -> bool:
        """Whether the table itself says that numbers are in another unit than they are read in."""
        are_units = is_unit(self.cell) and is_unit(self.unit)
        return are_units and bool(self.qualified) and not self.is_by_position

    @property
    def obstacle(self) -> str:
        """What the owner must do in the file, if no factor can convert the numbers; else ''."""
        if not self.qualified:
            return NAME_COLUMN
        scales = {unit.lstrip("°").upper() for unit in (self.cell, self.unit)}
        return NO_FACTOR if len(scales) == 2 and scales <= TEMPERATURES else ""

    def question(self) -> Message:
        change: FlagAnswer | str
        if self.obstacle:
            change = self.obstacle
        elif self.unit:
            change = self._answer("to convert them", multiple_text("FACTOR", self.unit))
        else:
            change = self._answer("if these were not filled in", BOXES_UNKNOWN)
        if self.cell == NO_UNIT:
            keep = self._answer("to name their unit", "UNIT")
        else:
            keep = self._answer("to keep them", self.cell)
        finding = f"{one_line(self.heading)}: {self.finding}"
        if self.is_by_position and self.qualified:
            return Message(finding, change, keep, OTHER_COLUMN)
        return Message(finding, change, keep)

    def _answer(self, purpose: str, meaning: str) -> FlagAnswer:
        """Return the remedy that gives the cell this `meaning`, as a setting and as a flag."""
        name = one_line(self.heading)
        setting = f"{toml_value(name)} = {toml_value({meaning: self.cell})}"
        flag = shell.join(["--recode", f"{name}:{self.cell}={meaning}"])
        return FlagAnswer(
            f"{purpose}, write under [data.values]: {setting}",
            page="",
            flags=f"{purpose}, give {flag}",
        )


def qualifier_doubts(
    cells: Mapping[str, Cells], columns: Mapping[str, Column], own: OwnTable
) -> list[QualifierDoubt]:
    """Return the open questions about a job's `columns`, which are keyed by their headings.

    `cells` has all columns of the table, to which `own_codes.as_meant` has applied the answers so
    far. The job need not have the qualifiers themselves."""
    used = {heading: column for heading, column in columns.items() if column.kind not in UNSEEN}
    doubts = [*_unit_doubts(cells, used, own), *_form_doubts(cells, used)]
    answers = by_column(own.values, {doubt.heading for doubt in doubts}, own)
    return [doubt for doubt in doubts if not _is_kept(doubt, answers.get(doubt.heading, {}))]


def _is_kept(doubt: QualifierDoubt, words: OwnWords) -> bool:
    """Whether the owner has confirmed the data, by giving the cell itself or the expected unit as
    its meaning. Any other meaning may be mistyped, and leaves the question open.
    """
    meanings = {
        folded(value) for value, word in word_pairs(words) if folded(word) == folded(doubt.cell)
    }
    return not meanings.isdisjoint({folded(doubt.cell), folded(doubt.unit)})


def unit_columns(cells: Mapping[str, Cells]) -> Iterator[tuple[str, list[str], dict[str, int]]]:
    """Yield each column of units: its heading, its measurements, and the rows of each unit.

    Rows that have a measurement but no unit are counted last, under NO_UNIT."""
    headings = Headings(cells)
    for heading, column in cells.items():
        if _has_units(heading, column, headings) and (units := _count_units(column)):
            measurements = []
            is_measured = numpy.zeros(len(column), numpy.bool_)
            for other in qualifiers.measurements_of(heading, headings):
                rows = _rows_with_numbers(cells[other])
                # A column with texts and no numbers is no measurement. An empty one may be.
                if rows.any() or all(map(is_missing, cells[other].texts)):
                    measurements.append(other)
                    is_measured |= rows
            is_blank = column.rows_with(filter(qualifiers.is_blank, column.counts))
            if count := int((is_measured & is_blank).sum()):
                units[NO_UNIT] = count
            yield heading, measurements, units


def _has_units(heading: str, cells: Cells, headings: Headings) -> bool:
    """Whether a column states the units of another column."""
    if cells.numbers is not None:
        # The survey tool REDCap exports units as small integers. Require a heading such as
        # weight_unit, because "alcohol_units" is a count, and a bare "unit" is a ward.
        is_named = re.match(".+unit(?!s)", plain(heading)) is not None
        if not is_named or not qualifiers.named_measurements(heading, headings):
            return False
        return are_answers(numpy.unique(known_sample(cells.numbers)).tolist())
    if qualifiers.is_unit_heading(heading, headings):
        is_named = bool(qualifiers.named_measurements(heading, headings))
        texts = [text for text in cells.texts if not is_missing(text)]
        measurements = qualifiers.measurements_of(heading, headings)
        is_temperature = any("temp" in plain(name) for name in (heading, *measurements))
        if is_temperature and len(texts) > 1 and TEMPERATURES.issuperset(texts):
            return True
        # A single letter counts only if the heading names a measurement: "A" may be a ward.
        units = [text for text in texts if is_unit(text) and (is_named or len(text) > 1)]
        return bool(units) and (is_named or 2 * len(units) >= len(texts))
    # Without such a heading, all cells must be unmistakable units, such as mg/dL.
    return all(is_missing(text) or qualifiers.is_quotient(text) for text in cells.texts)


def _count_units(cells: Cells) -> dict[str, int]:
    """Count the rows of each unit, under its most frequent spelling."""
    spellings: dict[str, str] = {}
    units: dict[str, int] = {}
    for text, rows in sorted(cells.counts.items(), key=lambda pair: -pair[1]):
        if not qualifiers.is_blank(text):
            unit = spellings.setdefault(_unit_key(text), text)
            units[unit] = units.get(unit, 0) + rows
    return units


def _unit_key(unit: str) -> str:
    return folded(unit).replace("\N{GREEK SMALL LETTER MU}", "u")


def _rows_with_numbers(cells: Cells) -> Mask:
    return ~numpy.isnan(cells.converted(number) if cells.numbers is None else cells.numbers)


def _unit_doubts(
    cells: Mapping[str, Cells], used: Mapping[str, Column], own: OwnTable
) -> Iterator[QualifierDoubt]:
    headings = Headings(cells)
    factors = by_column(own.factors, used, own)
    for heading, measurements, units in unit_columns(cells):
        qualified = tuple(
            name for name in measurements if name in used and used[name].kind == "number"
        )
        is_by_position = not qualifiers.named_measurements(heading, headings)
        # Skip the units if their heading names measurements that the job does not use.
        if not qualified and measurements and not is_by_position:
            continue
        # All rows should have the unit that the measurement's heading or the job states. The most
        # frequent unit is wanted instead if neither states one, if the units are numeric codes, or
        # if the owner converts the whole column with a factor.
        expected = max((unit for unit in units if unit != NO_UNIT), key=units.__getitem__)
        if qualified and number(expected) is None and factors.keys().isdisjoint(qualified):
            expected = unit_in(qualified[0]) or used[qualified[0]].unit or expected
        for unit, rows in units.items():
            if _unit_key(unit) != _unit_key(expected) and (qualified or unit != NO_UNIT):
                yield QualifierDoubt(heading, unit, rows, qualified, expected, is_by_position)


def _form_doubts(
    cells: Mapping[str, Cells], used: Mapping[str, Column]
) -> Iterator[QualifierDoubt]:
    """Yield a doubt for each form that is incomplete and has no tick in some rows. REDCap exports
    such checkboxes as "no", and that status as "Incomplete" or 0."""
    headings = Headings(cells)
    for status in filter(qualifiers.FORM_STATUS.fullmatch, cells):
        boxes = tuple(box for box in qualifiers.checkboxes_of(status, headings) if box in used)
        cell = "Incomplete" if "Incomplete" in cells[status].texts else "0"
        if boxes and (rows := int(qualifiers.unfilled_rows(cells, status, cell, headings).sum())):
            yield QualifierDoubt(status, cell, rows, boxes)
