"""Applies an owner's settings to the columns of a table, before they are compared with the job.

The settings can declare codes for missing values, such as 999; the owner's words; and dates that
are stored as a number of days. `own.names` maps the job's name of a column to its heading.

A *recoding* is one entry of the owner's words (`own.values`): a cell, and its meaning. That is
usually one of the job's values. A *qualifier* is a column of units, or a form's status. Its
recodings, or *answers*, change other columns too: "mmol/L" may mean "18 x mg/dL".
"""

from __future__ import annotations

import datetime
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any

import numpy

from gossipd.inputs.columns import LIMITS, ORIGIN, folded, matched, number
from gossipd.inputs.missing_words import is_missing_word
from gossipd.messages import Message
from learner.data.tables import qualifiers
from learner.data.tables.files.cells import Cells, Mask, Numbers, number_text, of_places
from learner.data.tables.files.notation import possible_dates
from learner.data.tables.qualifiers import Headings
from learner.job.columns import ALL_COLUMNS, DATE_NUMBERS, Column, OwnTable
from learner.job.own_words import BOXES_UNKNOWN, OwnWords, multiple_in, word_pairs, words_from

# The range of Python's dates, in days since ORIGIN, which is 2000-01-01.
FIRST_DAY, LAST_DAY = ((day - ORIGIN).days for day in (datetime.date.min, datetime.date.max))
# Cells that usually mean a missing value, but may also mean a finding: no complication, or a
# negative test.
NO_FINDING = frozenset({"nil", "none", "-", "--", "–", "—"})


def by_column(setting: Mapping[str, Any], names: Iterable[str], own: OwnTable) -> dict[str, Any]:
    """Key a setting by the table's headings `names`. The owner may also use the job's names."""
    pairs = matched([own.names.get(key, key) for key in setting], names)
    chosen = {own.names.get(key, key): value for key, value in setting.items()}
    return {here: chosen[key] for key, here in pairs.items()}


def with_job_names(own: OwnTable, names: Collection[str], in_table: Collection[str]) -> OwnTable:
    """Return `own` with its `values` keyed by the job's column `names`. The owner who drafted the
    job gave the values before the job had names, so they may be keyed by the headings `in_table`.
    """
    headings = [key for key in own.values if key not in names and key in in_table]
    if not headings:
        return own
    pairs = matched([name for name in names if name not in own.values], headings)
    renamed = {name: own.values[heading] for name, heading in pairs.items()}
    return replace(own, values={**own.values, **renamed})


def unknown_columns(names: Iterable[str], own: OwnTable) -> list[Message]:
    """Return a message for each setting that is for a column which the table does not have."""
    headings = list(names)
    messages = []
    for title, setting in (("missing", own.missing), ("date_numbers", own.date_numbers)):
        pairs = matched([own.names.get(key, key) for key in setting], headings)
        for key in setting:
            if key != ALL_COLUMNS and own.names.get(key, key) not in pairs:
                page = f"you have said how {key} is written, but there is no such column"
                messages.append(Message(f"data.{title}.{key} names no column", page=page))
    return messages


def as_meant(columns: Mapping[str, Cells], own: OwnTable) -> dict[str, Cells]:
    """Return the columns with the owner's codes for missing values emptied, with day numbers
    turned into dates, and with the answers about `qualifiers` applied.
    """
    rewritten = dict(columns)
    codes = by_column(own.missing, columns, own)
    common_codes = own.missing.get(ALL_COLUMNS, ())
    for name, cells in columns.items():
        chosen = {folded(str(code)) for code in (*common_codes, *codes.get(name, ()))}
        if chosen and (rows := rows_with_codes(cells, chosen)).any():
            rewritten[name] = _emptied(cells, rows)
    for name, convention in by_column(own.date_numbers, columns, own).items():
        rewritten[name] = _numbers_as_dates(rewritten[name], convention)
    headings = Headings(columns)
    for heading, cell, meaning in qualifier_answers(list(columns), own):
        if meaning != BOXES_UNKNOWN:  # the answer is a unit, perhaps with a factor
            factor, unit = multiple_in(meaning) or (1.0, meaning)
            measurements = qualifiers.measurements_of(heading, headings)
            _convert_unit(rewritten, heading, measurements, cell, factor, unit)
        else:  # this status means an unfilled form, so its checkboxes are missing values
            rows = qualifiers.unfilled_rows(rewritten, heading, cell, headings)
            for box in qualifiers.checkboxes_of(heading, headings):
                rewritten[box] = _emptied(rewritten[box], rows)
    return rewritten


def qualifier_answers(headings: Sequence[str], own: OwnTable) -> list[tuple[str, str, str]]:
    """Return the recodings that change other columns, as (heading, cell, meaning)."""
    indexed = Headings(headings)
    answers = [
        (heading, cell, meaning)
        for heading, words in by_column(own.values, headings, own).items()
        for meaning, cell in word_pairs(words)
        if qualifiers.changes_others(heading, cell, meaning, indexed)
    ]
    # Blank cells get their unit first, because another answer may convert that unit.
    return sorted(answers, key=lambda answer: answer[1] != qualifiers.NO_UNIT)


def without_qualifier_answers(own: OwnTable, headings: Sequence[str]) -> OwnTable:
    """Drop the recodings that `as_meant` has applied. They are no values of the job."""
    values = dict(own.values)
    indexed = Headings(headings)
    for name, words in own.values.items():
        heading = own.names.get(name, name)
        pairs = word_pairs(words)
        kept = [
            (meaning, cell)
            for meaning, cell in pairs
            if not qualifiers.changes_others(heading, cell, meaning, indexed)
        ]
        if kept != pairs:
            values[name] = words_from(kept)
    return replace(own, values=values)


def _convert_unit(
    columns: dict[str, Cells],
    heading: str,
    measurements: Sequence[str],
    cell: str,
    factor: float,
    unit: str,
) -> None:
    """In the rows that have `cell` in the column of units `heading`, multiply the `measurements`
    by `factor`, and write the new `unit`. This changes `columns` in place.
    """
    units = columns[heading]
    if cell == qualifiers.NO_UNIT:  # this stands for all blank cells
        spellings = list(filter(qualifiers.is_blank, units.counts))
        rows = units.rows_with(spellings)
    else:
        spellings = [cell]
        rows = rows_with_codes(units, {folded(cell)})
    for measurement in measurements:
        columns[measurement] = _multiplied(columns[measurement], rows, factor)
    if units.numbers is not None and (code := number(unit)) is not None:  # units as numeric codes
        columns[heading] = Cells(numpy.where(rows, code, units.numbers))
    else:
        columns[heading] = in_jobs_words(units, {unit: spellings})


def _multiplied(cells: Cells, rows: Mask, factor: float) -> Cells:
    """Multiply the numbers of these rows. A bound such as <2 stays a bound."""
    if cells.numbers is not None:
        return Cells(numpy.where(rows, cells.numbers * factor, cells.numbers))
    assert cells.places is not None
    products = []
    for text in cells.texts:
        if (value := number(text)) is None:
            products.append(text)
        else:
            bound = text.removesuffix(text.lstrip(f"{LIMITS}="))
            products.append(bound + number_text(value * factor))
    # The products are listed after the original texts, and only these rows point to them.
    places = numpy.where(rows, cells.places + len(cells.texts), cells.places)
    return of_places([*cells.texts, *products], places)


def rows_with_codes(cells: Cells, codes: set[str]) -> Mask:
    """Which rows have one of the codes, as a number, a date or a label."""
    if cells.numbers is None:
        rows = cells.rows_with(text for text in cells.texts if folded(text) in codes)
        # The cells' dates are in standard form by now, but a code may be a date in any form.
        for code in codes:
            if not (dates := possible_dates(code)).isdisjoint(cells.texts):
                # A code such as 01/02/1900 can mean two dates. Then compare the file's own texts.
                form = cells if len(dates) == 1 else cells.written
                rows |= form.rows_with(t for t in form.texts if t in dates or t.startswith(code))
    else:
        rows = numpy.isin(cells.numbers, [n for code in codes if (n := number(code)) is not None])
        # Among numbers, a word such as "none" was read as NaN. Only the file's texts still have it.
        if codes & NO_FINDING and numpy.isnan(cells.numbers).any():
            rows |= rows_with_codes(cells.written, codes & NO_FINDING)
    # In a file with value labels, the owner may have named either the code or its label.
    other_form = cells.coded if cells.labelled is None else cells.labelled
    return rows if other_form is None else rows | rows_with_codes(other_form, codes)


def _emptied(cells: Cells, rows: Mask) -> Cells:
    """Return the column with the cells of these rows emptied, in its numbers, labels and texts."""
    again = cells.read_again
    forms = replace(
        cells,
        labelled=None if cells.labelled is None else _emptied(cells.labelled, rows),
        coded=None if cells.coded is None else _emptied(cells.coded, rows),
        read_again=None if again is None else lambda: _emptied(again(), rows),
    )
    if cells.numbers is not None:
        return replace(forms, numbers=numpy.where(rows, numpy.nan, cells.numbers))
    assert cells.places is not None
    texts = cells.texts if "" in cells.texts else (*cells.texts, "")
    return replace(forms, texts=texts, places=numpy.where(rows, texts.index(""), cells.places))


def without_words(cells: Cells, column: Column, own_words: Iterable[str]) -> Cells:
    """Empty the cells with words such as "not done", if the job's column sets `missing_words`.

    The job's values, and the owner's words for them, stay.
    """
    if not column.missing_words:
        return cells
    kept = {folded(word, exact=column.exact) for word in (*column.values, *own_words)}
    words = [text for text in cells.texts if is_missing_word(text, column.kind)]
    # For the kinds number and date, that has selected every text without a digit. It would empty a
    # column of only "low" and "high". Then take only the words that always mean "missing".
    if len(words) == len(cells.texts):
        words = [text for text in words if is_missing_word(text)]
    words = [text for text in words if folded(text, exact=column.exact) not in kept]
    return _emptied(cells, cells.rows_with(words)) if words else cells


def counted_days(numbers: Numbers, count: str) -> Numbers:
    """Convert numbers to days since 2000, by the convention `count`, a key of DATE_NUMBERS."""
    first, per_day = DATE_NUMBERS[count]
    return numpy.floor(numbers / per_day) + (first - ORIGIN).days


def date_text(days: float) -> str:
    """'2024-03-21' for the days from 2000; '' if there is no such day."""
    return str(ORIGIN + datetime.timedelta(days)) if FIRST_DAY <= days <= LAST_DAY else ""


def _numbers_as_dates(cells: Cells, convention: str) -> Cells:
    """Turn a column's numbers into dates, by a `convention` in DATE_NUMBERS. Other cells stay."""
    text_cells = cells.as_texts
    numbers = numpy.array([number(text) for text in text_cells.texts], numpy.float64)
    days = counted_days(numbers, convention).tolist()
    return of_places(
        (date_text(day) or text for day, text in zip(days, text_cells.texts, strict=True)),
        text_cells.places,
    )


def in_jobs_words(cells: Cells, words: OwnWords) -> Cells:
    """Replace the owner's words by the job's values, which are the keys of `words`."""
    value_by_word = {folded(word): value for value, word in word_pairs(words)}
    return cells.as_texts.with_texts(lambda text: value_by_word.get(folded(text), text))
