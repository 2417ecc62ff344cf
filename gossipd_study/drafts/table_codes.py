"""Find a table's codes for missing values, and ask once about those that several columns share.

An export writes the same codes in all columns, but they stand out only in some: −1 is far from
any age, and next to 0 walks a week. So a code that one column shows (`suspicions.missing_codes`),
or that the owner has declared for one, is also suspected in the others:
- a negative code wherever it occurs. The owner names the exceptions, such as a temperature;
- the other negative numbers of a column, if at least half of them are such codes: -2 beside -1;
- a positive code only above a gap. 99 among blood pressures, or 9 after 8, is an ordinary value;
- never 0, with which most scales begin.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from functools import partial

import numpy

from gossipd.inputs.columns import number, one_line
from gossipd.messages import Message
from gossipd.quantities import counted
from gossipd.system import shell
from learner.data.messages import FlagAnswer
from learner.data.tables.files.cells import Cells, Numbers, number_text
from learner.data.tables.heaps import is_symmetric
from learner.data.tables.own_codes import by_column
from learner.data.tables.suspicions import MAY_BE_MISSING, are_answers, known_sample, missing_codes
from learner.job.columns import Column, OwnTable
from learner.job.own_words import all_words

Codes = dict[str, dict[str, int]]  # by heading, the number of rows with each code


def table_codes(cells: Mapping[str, Cells], columns: Mapping[str, Column], own: OwnTable) -> Codes:
    """Return the suspected codes that the owner has not explained.

    `cells` is the table `as_meant`, and `columns` has the columns to search, by heading."""
    numbers = {
        heading: _numbers(cells[heading], column.unit)
        for heading, column in columns.items()
        if heading in cells and column.kind in ("number", "category")
    }
    evident = {
        heading: missing_codes(known_sample(values), columns[heading])
        for heading, values in numbers.items()
        if columns[heading].kind == "number"
    }
    declared = {number(str(code)) for codes in own.missing.values() for code in codes}
    suspects = [code for code in declared.union(*evident.values()) if code]

    own_words = by_column(own.values, cells, own)
    codes: Codes = {}
    for heading, values in numbers.items():
        words = own_words.get(heading, {})
        texts = (*words, *all_words(words), *columns[heading].values)
        explained = {value for value in map(number, texts) if value is not None}
        suspected = {*evident.get(heading, ()), *_suspects_in(values, suspects)} - explained
        for code in sorted({*suspected, *_negative_series(values, suspected)} - explained):
            codes.setdefault(heading, {})[number_text(code)] = int((values == code).sum())
    return codes


def _numbers(cells: Cells, unit: str) -> Numbers:
    if cells.numbers is not None:
        return cells.numbers
    return cells.converted(partial(number, unit=unit))


def _suspects_in(values: Numbers, suspects: Collection[float]) -> list[float]:
    """Return those codes of other columns that may be codes among these values too."""
    is_suspect = numpy.isin(values, list(suspects))
    present: list[float] = numpy.unique(values[is_suspect]).tolist()
    if not present:
        return []
    others = numpy.unique(known_sample(values[~is_suspect]))
    if not len(others):
        return present
    # Suspects that continue the scale, such as 97, 98 and 99 after 96, belong to it.
    largest_step = numpy.diff(others).max(initial=1)
    end = others[-1]
    for code in present:
        if end < code <= end + largest_step:
            end = code
    return [code for code in present if code < 0 or code > end]


def _negative_series(values: Numbers, codes: Collection[float]) -> list[float]:
    """Return a column's negative numbers if they seem to be one series with its `codes`."""
    if not codes:
        return []
    distinct = numpy.unique(known_sample(values))
    negative: list[float] = distinct[distinct < 0].tolist()
    if not negative or not are_answers(negative) or is_symmetric(distinct):
        return []
    return negative if 2 * sum(value in codes for value in negative) >= len(negative) else []


def single_and_shared(codes: Codes) -> tuple[Codes, Codes]:
    """Separate the codes that are in one column from those that are in several."""
    column_counts = Counter(code for rows_by_code in codes.values() for code in rows_by_code)
    single: Codes = {}
    shared: Codes = {}
    for heading, rows_by_code in codes.items():
        for code, rows in rows_by_code.items():
            destination = shared if column_counts[code] > 1 else single
            destination.setdefault(heading, {})[code] = rows
    return single, shared


def shared_questions(shared: Codes) -> list[Message]:
    """Ask once about each code. Codes that are in the same columns share a question."""
    groups: dict[tuple[str, ...], list[str]] = {}
    for code in sorted({code for codes in shared.values() for code in codes}, key=float):
        headings = tuple(heading for heading in shared if code in shared[heading])
        groups.setdefault(headings, []).append(code)

    questions = []
    for headings, codes in groups.items():
        places = []
        flags = []
        for heading in headings:
            rows = sum(shared[heading][code] for code in codes)
            places.append(f"{one_line(heading)} ({counted(rows, 'row')})")
            flags += ["--missing", f"{one_line(heading)}={','.join(codes)}"]
        exception = " ".join(f"--recode COLUMN:{code}={code}" for code in codes)
        advice = f"if so, give {shell.join(flags)}; where it is real, give {exception} instead"
        finding = f"{' and '.join(codes)} {MAY_BE_MISSING} in {', '.join(places)}"
        questions.append(Message(finding, FlagAnswer(advice, page="", flags=advice)))
    return questions
