"""Reads *checkboxes*: columns whose cells are ticked or empty, as in CDISC and hand-made sheets.

An empty cell means "no" only if the job says so, with the column's key `checkbox`. If a table
writes "no" in some cells of such a column, its empty cells must have another reason, and stay
missing values.
"""

from __future__ import annotations

from collections.abc import Mapping

from gossipd.inputs.columns import checkbox_answer, yes_or_no
from gossipd.messages import Message
from learner.data.tables.files.cells import Cells
from learner.data.tables.files.reading import Table
from learner.job.columns import Column

WRITES_NO = Message("you write no, so your empty cells are missing values")
NEVER_TICKED = Message(
    "is empty in every row, which is read as no", "if you never recorded it, remove the column"
)


def as_answers(cells: Cells) -> Cells:
    """Write yes for a tick and no for an empty cell, unless the column writes "no" itself."""
    if _writes_no(cells):
        return cells
    return cells.written.with_texts(checkbox_answer)


def fill_checkboxes(
    table: Table, columns: Mapping[str, Column], headings: Mapping[str, str]
) -> dict[str, Message]:
    """Replace the cells of the table's checkbox columns by yes and no, in place.

    `headings` maps the job's column names to the table's headings. Returns notes for the owner, by
    the job's names. Call this before the owner's codes for missing values are turned into empty
    cells, or they would be read as no.
    """
    notes = {}
    for name, heading in headings.items():
        if not columns[name].checkbox or heading not in table.columns:
            continue
        cells = table.columns[heading]
        if set(cells.written.counts) == {""}:
            notes[name] = NEVER_TICKED
        elif "" in cells.written.counts and _writes_no(cells):
            notes[name] = WRITES_NO
        table.columns[heading] = as_answers(cells)
    return notes


def _writes_no(cells: Cells) -> bool:
    """Whether any cell says no, in a word or as 0. `yes_or_no` gives −1 for such a text."""
    return any(yes_or_no(text) == -1 for text in cells.counts)
