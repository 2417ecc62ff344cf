"""Chooses in which form a column's cells are read, by what the job says about the column.

The forms are parsed numbers, the texts exactly as written (000071), and, in files of SPSS and
Stata, the value labels of numeric codes. A column with value labels has a `legend`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

import numpy

from gossipd.inputs.columns import folded, is_missing, number, yes_or_no
from gossipd.messages import NO_MESSAGE, Message, Remedy
from learner.data.tables.files.cells import Cells, joined
from learner.data.tables.files.notation import MOSTLY, tidy
from learner.data.tables.value_labels import by_labels
from learner.job.columns import Column

SQL_NULL = "\\N"  # SQL exports write this for NULL; an older job may list it as a category's value


def for_draft(cells: Cells) -> Cells:
    """The cells for drafting a job, before their kind is known. Codes such as 000071, and numbers
    of 18 digits, are given as texts."""
    if not cells.are_codes or cells.numbers is None:
        return cells
    has_fractions = (cells.numbers > numpy.floor(cells.numbers)).any()  # so they are no codes
    return cells if has_fractions else cells.written


def as_codes(cells: Cells) -> Cells:
    """Return the texts as written, for an exact comparison. A column with labels is unchanged."""
    return cells if cells.legend else cells.written.with_texts(tidy)


def for_column(
    cells: Cells, column: Column, own_words: Iterable[str] = ()
) -> tuple[Cells, Message]:
    """Return the form of the cells that fits the job's column, and a note or NO_MESSAGE."""
    if (labelled := by_labels(cells, column, own_words)) is not None:
        return labelled, NO_MESSAGE
    if cells.legend:
        return _labels_or_codes(cells, column, own_words)
    if column.exact:
        return as_codes(cells), NO_MESSAGE
    if cells.numbers is None:
        return cells, NO_MESSAGE
    if column.kind == "text":
        return for_draft(cells), NO_MESSAGE
    if column.kind == "category" and SQL_NULL in column.values:
        # Parsing the numbers has made these cells empty. Put their text back.
        nulls = cells.written.with_texts(lambda text: text if text == SQL_NULL else "")
        return joined(cells.as_texts, nulls), NO_MESSAGE
    return cells, NO_MESSAGE


def _labels_or_codes(
    cells: Cells, column: Column, own_words: Iterable[str]
) -> tuple[Cells, Message]:
    """Return a column's value labels or its codes, whichever the job expects.

    A job expects labels if it was drafted from a file with labels. If the codes replace the labels,
    the owner gets a note: only the owner can tell whether the job means the same by these codes.
    """
    labels = cells if cells.labelled is None else cells.labelled
    codes = cells if cells.coded is None else cells.coded
    is_read_as_labels = labels is cells  # whether the file's reader has preferred the labels
    if column.kind == "category":
        known = {folded(value) for value in (*column.values, *own_words)}
        by_label, by_code = (
            _fitting_fraction(form, lambda text: folded(text) in known) for form in (labels, codes)
        )
        job_has_labels = by_label > by_code or (by_label == by_code and is_read_as_labels)
    elif column.kind == "yes/no":
        job_has_labels = _fitting_fraction(labels, lambda text: yes_or_no(text) is not None) > 1 / 2
    elif column.kind == "text":
        job_has_labels = True
    else:  # labels may be the numbers themselves: 1 = "10 mg", 2 = "20 mg"
        is_numbers = (
            _fitting_fraction(labels, lambda text: number(text, column.unit) is not None) >= MOSTLY
        )
        job_has_labels = is_read_as_labels and is_numbers
    if job_has_labels:
        return labels, NO_MESSAGE
    if codes is cells:
        return codes, NO_MESSAGE
    remedy = Remedy(
        "check that the job means the same by them",
        page="check that the study means the same by them",
    )
    return codes, Message(f"read as its codes ({cells.legend})", remedy)


def _fitting_fraction(cells: Cells, fits: Callable[[str], bool]) -> float:
    """Return the fraction of the cells that `fits` accepts, among the cells that have a value."""
    counts = {text: count for text, count in cells.counts.items() if not is_missing(text)}
    return sum(count for text, count in counts.items() if fits(text)) / max(1, sum(counts.values()))
