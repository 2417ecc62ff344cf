"""The result of matching a table with the job's columns: values, problems and notes."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from gossipd.messages import Message
from learner.data.account import Account
from learner.data.held_out.digests import Digests
from learner.data.tables import losses
from learner.data.tables.converting import Note, Problem
from learner.data.tables.files.cells import Cells, Mask, Numbers
from learner.job.columns import Column


@dataclass(slots=True)
class Fit:
    """A table's columns, converted as the job says, and what is wrong with them.

    `values` has float64 [n] for each column that the model reads or predicts, with NaN where a
    value is missing:
    - for a category, the index in its `values` and then its `buckets`, or −1 for another value;
    - for a text, a hash. `texts` has the cells themselves.
    """

    columns: Mapping[str, Column]
    problems: list[Problem] = field(default_factory=list)
    notes: list[Note] = field(default_factory=list)
    values: dict[str, Numbers] = field(default_factory=dict)
    texts: dict[str, Cells] = field(default_factory=dict)
    unlisted: dict[str, Cells] = field(default_factory=dict)  # a category's cells, if it has others
    unused: list[str] = field(default_factory=list)
    missing: dict[str, int] = field(default_factory=dict)  # cells without a value, by column
    group: tuple[str, Digests, Mask] | None = None  # its name, the rows' ids, and which have one
    keys: Digests | None = None  # of the rows, if their pictures tell them apart
    account: Account = field(default_factory=Account)
    stops: list[losses.Stop] = field(default_factory=list)
    # About cells that state an amount. Until their owner answers, they are read as before.
    questions: list[Problem] = field(default_factory=list)
    emptied: list[str] = field(default_factory=list)  # inputs with values only in unusable rows

    def note(self, column: str, message: Message | str) -> None:
        """Add a note on a column of the job, or on the whole table if `column` is ''."""
        self.notes.append(Note(column, Message.of(message)))
