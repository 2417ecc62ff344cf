"""Turns the job's value labels in a column back into its values.

A job can give each value of a column a label. Some exports write the value, and others the label.
"""

from __future__ import annotations

from collections.abc import Iterable

from gossipd.inputs.columns import folded, is_missing, number
from gossipd.inputs.value_labels import values_by_label
from learner.data.tables.encoding import as_rule
from learner.data.tables.files.cells import Cells
from learner.data.tables.files.notation import MOSTLY
from learner.job.columns import Column


def by_labels(cells: Cells, column: Column, own_words: Iterable[str]) -> Cells | None:
    """Replace the job's labels in the cells by the job's values. Return None if the cells have no
    such labels.

    A file of SPSS or Stata has its own labels (a `legend`), and then these are compared with the
    job's, not its codes. The owner's words take priority: they are never replaced, and they turn
    this function off for a column with a legend.
    """
    texts = cells if cells.labelled is None else cells.labelled
    own = {*map(folded, own_words)}
    if not column.labels or texts.numbers is not None or (own and cells.legend):
        return None
    value_by_label = {
        word: value for word, value in values_by_label(as_rule(column)).items() if word not in own
    }
    # The cells that may be labels: the job's labels, and all other texts that are no numbers.
    words = {
        text: rows
        for text, rows in texts.counts.items()
        if folded(text) in value_by_label or not (is_missing(text) or number(text) is not None)
    }
    labelled_rows = sum(rows for text, rows in words.items() if folded(text) in value_by_label)
    # A file's own labels are used only if nearly all of them are the job's labels.
    if not labelled_rows or (cells.legend and labelled_rows < MOSTLY * sum(words.values())):
        return None
    return texts.with_texts(lambda text: value_by_label.get(folded(text), text))
