"""What `gossipctl predict` says of a table's rows, also if the table comes in parts.

Empty cells, unusual numbers and rows without an answer are counted over all parts. Any other note
begins with the lines of its part, unless all parts have it or it names its own lines.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

import numpy

from gossipd.inputs.columns import usual
from gossipd.messages import Message
from learner.data.tables.converting import Note
from learner.data.tables.encoding import as_rule
from learner.data.tables.files.cells import Mask, Places
from learner.data.tables.files.notation import SHOWN_LINES, LeftOutNote, in_lines, named
from learner.job.columns import Column

MAX_EMPTY = 5  # columns whose empty cells are named with their lines


@dataclass(slots=True)
class Lines:
    """How many rows there are of a kind, and the lines of the first."""

    count: int = 0
    first: list[int] = field(default_factory=list)

    def add(self, lines: Places) -> None:
        """Count the rows in these lines."""
        self.count += len(lines)
        self.first += lines[: SHOWN_LINES - len(self.first)].tolist()

    def __str__(self) -> str:
        return in_lines(self.first, self.count)


class RowNotes:
    """Collects the notes on a table, part by part.

    `of_table` and `of_base` take the notes of the current part, whose rows are in `lines`."""

    def __init__(self) -> None:
        self.of_table: list[Note] = []
        self.of_base: list[Message] = []
        self.lines: Places = numpy.empty(0, numpy.int64)
        self.far = defaultdict[str, Lines](Lines)
        self.unread = Lines()
        self._empty = defaultdict[str, Lines](Lines)
        self._incomplete = 0
        self._parts: list[tuple[str, list[Note], list[Message]]] = []

    def begin(self, lines: Places, notes: Sequence[str]) -> None:
        """Go on to the next part, with the notes of its reader."""
        self.lines = lines
        self.of_base = []
        self.of_table = []
        for text in notes:
            is_about_rows = isinstance(text, LeftOutNote) and not text.column
            self.of_table.append(Note("", Message(text), names_lines=is_about_rows))
        where = f"lines {lines[0]} to {lines[-1]}: " if len(lines) else ""
        self._parts.append((where, self.of_table, self.of_base))

    def add_empty(self, empty: Mapping[str, Mask]) -> None:
        """Count the part's empty cells, by their column."""
        for name, rows in empty.items():
            self._empty[name].add(self.lines[rows])
        self._incomplete += int(numpy.logical_or.reduce([*empty.values()]).sum())

    def messages(self, columns: Mapping[str, Column]) -> list[Message]:
        """Return all notes, after the last part."""
        notes = _merged([(where, of_table) for where, of_table, _ in self._parts])
        for name, lines in self.far.items():
            if lines.count:
                is_far = f"{name} is far from {usual(as_rule(columns[name]))} ({lines})"
                notes.append(
                    Message(is_far, "these answers may be wrong", page=f"the column {is_far}")
                )
        notes += map(Message, self._on_empty_cells())
        notes += _merged(
            [(where, [Note("", note) for note in of_base]) for where, _, of_base in self._parts]
        )
        if self.unread.count:
            notes.append(Message(f"{self.unread}: there is nothing that the model can read"))
        return notes

    def _on_empty_cells(self) -> list[str]:
        """A line for each of the columns that have the most, and one for all records."""
        if not self._incomplete:
            return []
        counts = +Counter({name: lines.count for name, lines in sorted(self._empty.items())})
        notes = [
            f"{name}: {count:,} cell{'s are' if count > 1 else ' is'} empty ({self._empty[name]})"
            for name, count in counts.most_common(MAX_EMPTY)
        ]
        if others := [name for name, _ in counts.most_common()[MAX_EMPTY:]]:
            notes.append(f"there are also empty cells in {named(others)}")
        were = f"{self._incomplete:,} answers were" if self._incomplete > 1 else "1 answer was"
        return [*notes, f"{were} given without the values of empty cells, and may be less exact"]


def _merged(parts: Sequence[tuple[str, list[Note]]]) -> list[Message]:
    """List the notes that all parts have once, and then the others with their lines."""
    common = set.intersection(*(set(notes) for _, notes in parts))
    messages = [note.with_column() for note in parts[0][1] if note in common]
    for where, notes in parts:
        for note in notes:
            if note not in common:
                messages.append(note.with_column().prefixed("" if note.names_lines else where))
    return messages
