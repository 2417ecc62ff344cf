"""Defines `MatchedTable`, the result of `matching.fit`.

Its dictionaries are keyed by the job's names.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from gossipd.messages import Message
from learner.data.account import Account
from learner.data.held_out.digests import Digests
from learner.data.tables import losses
from learner.data.tables.converting import Note, Problem
from learner.data.tables.files.cells import Cells, Mask, Numbers
from learner.data.tables.qualifier_doubts import QualifierDoubt
from learner.job.columns import Column


@dataclass(slots=True)
class MatchedTable:
    """A table's columns, converted as the job says, and what is wrong with them."""

    columns: Mapping[str, Column]
    problems: list[Problem] = field(default_factory=list)
    notes: list[Note] = field(default_factory=list)
    # For each column that the model reads or predicts: float64 [n], with NaN for a missing value.
    # A text has a hash. A category has the index of its value in `Column.values`. An unlisted value
    # has len(Column.values) plus its hash bucket, or −1 if the column has no buckets.
    values: dict[str, Numbers] = field(default_factory=dict)
    # The cells of the columns of texts or pictures.
    texts: dict[str, Cells] = field(default_factory=dict)
    # The cells of each category that has values which the job does not list.
    unlisted: dict[str, Cells] = field(default_factory=dict)
    unused: list[str] = field(default_factory=list)  # the table's headings that are not in the job
    missing: dict[str, int] = field(default_factory=dict)  # the number of cells without a value
    # The column of patient ids, if any: its name, a hash of each row's id, and which rows have one.
    group: tuple[str, Digests, Mask] | None = None
    keys: Digests | None = None  # a hash of each row, if its pictures identify it
    account: Account = field(default_factory=Account)
    stops: list[losses.Stop] = field(default_factory=list)
    # Questions that the owner must answer before training, because rows are misread: a second
    # header, unit or scale, or cells such as "90+". Each is among the problems or the notes too.
    questions: list[Problem] = field(default_factory=list)
    qualifier_doubts: list[QualifierDoubt] = field(default_factory=list)  # each has a note too
    emptied: list[str] = field(default_factory=list)  # inputs that have values only in dropped rows

    def note(self, column: str, message: Message | str) -> None:
        """Add a note on a column of the job, or on the whole table if `column` is ''."""
        self.notes.append(Note(column, Message.of(message)))
