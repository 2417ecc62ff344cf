"""Ask about last rows that look like an export's footer: a mean, a total, or a remark.

A spreadsheet pads such lines to the table's width, so the reader takes them for records. They
stay in the table, because they may be records, and stored jobs count them.
"""

from __future__ import annotations

import re

import numpy

from gossipd.inputs.columns import is_missing
from gossipd.messages import Message
from learner.data.tables.files.notation import named
from learner.data.tables.files.preambles import MAX_FOOTER_LINES
from learner.data.tables.files.reading import SUM, Table, missing

STATISTIC = re.compile(
    r"(mean|average|median|min(imum)?|max(imum)?|sd|std|count|subtotal|mittelwert|moyenne)\b"
    r"( \(.*\))?:?",
    re.IGNORECASE,
)
MIN_REMARK_WORDS = 3


def footer_questions(table: Table) -> list[Message]:
    """Return the question about the table's last rows, if they look like a footer."""
    first_column = next(iter(table.columns.values()))
    if first_column.numbers is not None:
        return []
    last_rows = numpy.arange(max(0, len(table) - MAX_FOOTER_LINES), len(table))
    last_cells = zip(last_rows.tolist(), first_column.only(last_rows), strict=True)
    is_footer = numpy.zeros(len(table), numpy.bool_)
    labels: list[str] = []
    for row, label in reversed(list(last_cells)):
        if is_missing(label):
            continue
        is_category = first_column.counts[label] > 1
        if is_category or not (_is_label(label) or _is_remark(table, row, label)):
            break
        is_footer[row] = True
        labels.insert(0, label)
    if not labels or is_footer.all():
        return []
    return [
        Message(
            f"the table may end with a footer, which is read as records: {named(labels, 3)}"
            f" ({table.places(is_footer)})",
            "if these are no records, delete these lines from the file",
        )
    ]


def _is_label(cell: str) -> bool:
    """Whether a cell is like 'Total', 'Mean (SD)' or 'Exported by:'."""
    return bool(SUM.fullmatch(cell) or STATISTIC.fullmatch(cell)) or cell.endswith(":")


def _is_remark(table: Table, row: int, cell: str) -> bool:
    """Whether a row has only a sentence, in a first column that begins with no such text."""
    first_column, *other_columns = table.columns.values()
    (top_cell,) = first_column.only(numpy.array([0]))
    if len(cell.split()) < MIN_REMARK_WORDS or len(top_cell.split()) >= MIN_REMARK_WORDS:
        return False
    return all(missing(column.only(numpy.array([row]))).all() for column in other_columns)
