"""Read a table of new records for an exported model.

Rules kept here:
- a table is compared with the model's columns as in training, but a few odd rows do not make it
  another owner's table: what is odd is named, and counts as missing. Empty cells are named too;
- a record without anything that the model reads gets no answer;
- a long text or Parquet file is read in parts. Its notation and units are judged on a sample.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy
import torch

from gossipd import Model
from gossipd.exports.with_base import ModelWithBase
from gossipd.inputs.columns import matched, number, picture_columns, plain, read_columns
from gossipd.messages import Message, Remedy
from gossipd.tasks import task_named
from gossipd_study.results.portion import Portion, brightness_notes, wanted_records
from gossipd_study.results.row_notes import RowNotes
from learner.data.disk.encoding import CellEncoding
from learner.data.held_out.records import Records
from learner.data.messages import asks_for_setting, chained, suffixed
from learner.data.tables import picture_inputs
from learner.data.tables.converting import Note, Problem
from learner.data.tables.encoding import as_rule, unusual
from learner.data.tables.events import happened, time_and_event
from learner.data.tables.files.cells import Mask, Places, of_texts
from learner.data.tables.files.notation import LeftOutNote
from learner.data.tables.files.reading import Table, missing
from learner.data.tables.matching import MatchedTable, fit
from learner.data.tables.samples import inputs, records_of
from learner.data.tables.source import chunks_of
from learner.data.tables.suspicions import MIN_COMPARED_ROWS
from learner.errors import LearnerError
from learner.job import columns as meaning
from learner.job import reasons
from learner.job.columns import OwnTable
from learner.schema import suggestion

TEXTS_AT_ONCE = 1024
MAX_PROBLEMS = 4
READING_FIELDS = ("sheet", "decimal", "dates", "missing")  # of the page's form for predictions
CHANGE_FILE = Remedy("", page="write this column as in the file that you chose for the study")
# The rows of a portion: about so many inputs, but enough rows to pay for the work on each column.
INPUTS_AT_ONCE = 1 << 20
MIN_ROWS = 1024
MAX_ROWS = 4096


def table_portions(
    model: Model,
    table: Table,
    source: str,
    own: OwnTable,
    keep: Sequence[str],
    notes: list[Message],
    *,
    identify: bool = False,
) -> Generator[Portion]:
    """Yield the usable rows. After the last, `notes` say what is odd. Raises LearnerError.

    With `identify`, the table must fit as for training, and the portions have their `records`."""
    for name in keep:
        if name not in table.columns:
            why = (
                note
                for note in table.notes
                if isinstance(note, LeftOutNote) and note.column == name
            )
            hint = next(why, "") or suggestion(name, table.columns)
            raise LearnerError(
                "data", Message(f"{source} has no column {name!r} ({hint})", field="keep")
            )
    reader = _TableReader(model, source, own, keep, identify=identify)
    if table.chunks is not None:
        reader.judge(table)
    for part in chunks_of(table, source, own):
        yield from reader.portions(part)
        part.columns.clear()  # before the next part takes its memory
    notes += reader.notes.messages(reader.columns)


class _TableReader:
    """Makes portions of a table, or of each of its parts."""

    def __init__(
        self, model: Model, source: str, own: OwnTable, keep: Sequence[str], *, identify: bool
    ) -> None:
        self._model = model
        self._source = source
        self._own = own
        self._keep = keep
        self._identify = identify
        self._records: Records | None = None  # of the part that is being read
        self.columns = meaning.read(columns) if (columns := model.facts.get("columns")) else {}
        self.notes = RowNotes()
        self._guesses: list[Problem] | None = None  # of the sample
        self._sampled: set[str] = set()  # columns of which it has a value

    def judge(self, sample: Table) -> None:
        """Guess units and codes from the sample. Raises LearnerError.

        The parts of a sorted table would be far from typical."""
        if self.columns and len(sample) >= MIN_COMPARED_ROWS:
            fitted = fit(sample, self.columns, self._own, is_split=False)
            self._refuse(_sorted_out(fitted, len(sample))[0])
            self._guesses = [problem for problem in fitted.problems if problem.is_guess]
            self._sampled = {n for n, some in fitted.values.items() if not numpy.isnan(some).all()}
        sample.columns.clear()

    def portions(self, table: Table) -> Iterator[Portion]:
        """Yield the usable rows of a table, or of one of its parts. Raises LearnerError."""
        table, lines = table.with_known_lines()
        self.notes.begin(lines, table.notes)
        if not len(table):
            return
        kept = {name: table.columns[name].written for name in self._keep if name in table.columns}
        if self.columns:
            fitted, usable, right = self._by_columns(table)
            x = self._by_base(fitted, usable)
        else:
            x, usable, right = _by_names(self._model, table, self._source)
        self.notes.unread.add(lines[~usable])
        places = numpy.flatnonzero(usable)
        step = min(MAX_ROWS, max(MIN_ROWS, INPUTS_AT_ONCE // self._model.facts["shape"][0]))
        for start in range(0, len(places), step):
            chosen = places[start : start + step]
            some = _inputs(fitted, chosen) if x is None else x[start : start + step]
            yield Portion(
                [f"line {line}" for line in lines[chosen].tolist()],
                torch.from_numpy(numpy.ascontiguousarray(some)).float(),
                [right[place] for place in chosen.tolist()],
                {  # a part lacks a column that has neither a name nor cells there
                    name: [*kept[name].only(chosen)] if name in kept else [""] * len(chosen)
                    for name in self._keep
                },
                None if self._records is None else self._records.only(chosen),
            )

    def _by_columns(self, table: Table) -> tuple[MatchedTable, Mask, list[Any]]:
        """The values of the columns, which rows are usable, and the right answers of all rows."""
        count = len(table)
        columns = self.columns
        notes = self.notes
        renamed = self._own.for_table(table.columns).names
        here = matched([name for name in columns if name not in renamed], table.columns)
        cells = {name: table.columns.get(renamed.get(name, here.get(name, ""))) for name in columns}
        fitted = fit(table, columns, self._own, is_split=self._identify)
        if self._identify:
            self._refuse(fitted.problems)
            self._records = records_of(fitted)
        is_part = self._guesses is not None
        if self._guesses is not None:
            own = [p for p in fitted.problems if not p.is_guess or p.column not in self._sampled]
            fitted.problems = own + self._guesses
        fatal, odd = _sorted_out(fitted, count)
        self._refuse(fatal)
        notes.of_table += map(_for_new_records, [*fitted.notes, *odd])
        right = _right(fitted, count)
        names = read_columns({name: as_rule(column) for name, column in columns.items()})
        usable = numpy.zeros(count, numpy.bool_)
        for name in names:
            usable |= ~numpy.isnan(fitted.values[name])
            notes.far[name].add(notes.lines[unusual(columns[name], fitted.values[name])])
        # Other cells without a value, and columns without any, are named above. A column that is
        # empty in one part may have values in another.
        empty = {
            name: usable & numpy.isnan(fitted.values[name]) & missing(some)
            for name in names
            if fitted.missing.get(name) and (some := cells[name]) is not None
            if fitted.missing[name] < count or is_part
        }
        notes.add_empty(empty)
        return fitted, usable, right

    def _by_base(self, fitted: MatchedTable, usable: Mask) -> Any:
        """Encode all usable rows at once, so that equal cells cost once; None without a base.

        It takes rows with a damaged picture out of `usable`."""
        if not isinstance(model := self._model, ModelWithBase):
            return None
        if picture_columns(model.facts["columns"]):
            encoding, is_damaged = _table_pictures(model, fitted, self.notes.of_base)
            usable &= ~is_damaged
            return inputs(fitted, usable, encoding)
        cuts = {name: model.cut(texts) for name, texts in fitted.texts.items()}
        self.notes.of_base += [Message(f"{name}: {cut}") for name, cut in cuts.items() if cut.texts]
        return inputs(fitted, usable, _Texts(model))

    def _refuse(self, problems: Sequence[Problem]) -> None:
        """Raises LearnerError if there are any."""
        if not problems:
            return
        shown = problems[:MAX_PROBLEMS]
        message = chained(_for_new_records(problem).with_column() for problem in shown)
        if len(problems) > len(shown):
            message = message.with_remedies(f"and {len(problems) - len(shown)} more")
        if any(asks_for_setting(problem.message) for problem in shown):
            place = f" (in {self._own.file}, and name it with --config)"
            message = suffixed(message, place, page="")
        if any(problem.code == reasons.NO_COLUMN for problem in problems):
            message = message.with_remedies("what was not measured may be an empty column")
        raise LearnerError("data", message.prefixed(f"{self._source} does not fit the model. "))


def _for_new_records(note: Note) -> Note:
    """Return a note with those remedies for the page that it has for predictions.

    There, the owner can say how a file is read, but cannot match columns, values or units."""
    message = note.message
    remedies = []
    for remedy in message.remedies:
        is_possible = remedy.field in READING_FIELDS or remedy.page == remedy.terminal
        remedies.append(remedy if is_possible else Remedy(remedy.terminal, page=""))
    if remedies != list(message.remedies):
        remedies.append(CHANGE_FILE)
    return replace(note, message=Message(message.text, *remedies, page=message.page))


def _inputs(fitted: MatchedTable, rows: Places) -> Any:
    """Return the inputs of some rows, float32 [n, inputs]."""
    values = {name: column[rows] for name, column in fitted.values.items()}
    texts = {name: of_texts([*cells.only(rows)]) for name, cells in fitted.texts.items()}
    return inputs(replace(fitted, values=values, texts=texts), numpy.ones(len(rows), numpy.bool_))


def _table_pictures(
    model: ModelWithBase, fitted: MatchedTable, notes: list[Message]
) -> tuple[CellEncoding, Mask]:
    """The features of a table's pictures, and the rows with one that cannot be read."""
    columns = [fitted.texts[name] for name in picture_inputs.columns_of(fitted)]
    paths = sorted({path for cells in columns for path in cells.counts if path})
    x, damaged = model.picture_inputs(paths)
    notes += [
        Message(f"{paths[at]} is not readable as a picture ({why})") for at, why in damaged.items()
    ]
    notes += brightness_notes(model, [*map(Path, paths)])
    read = [path for at, path in enumerate(paths) if at not in damaged]
    rows = [cells.rows_with(paths[at] for at in damaged) for cells in columns]
    places = {path: at for at, path in enumerate(read)}
    return picture_inputs.ByPath(x, places, model.base.width), numpy.logical_or.reduce(rows)


class _Texts:
    """A `CellEncoding` of texts."""

    def __init__(self, model: ModelWithBase) -> None:
        self._model = model
        self.width = model.text_width

    def texts(self, texts: Sequence[str]) -> Iterator[Any]:
        for start in range(0, len(texts), TEXTS_AT_ONCE):
            yield from self._model.encoded(texts[start : start + TEXTS_AT_ONCE]).numpy()


def _sorted_out(fitted: MatchedTable, count: int) -> tuple[list[Problem], list[Note]]:
    """The problems for which no record can be answered, and what to say of the others."""
    fatal = []
    odd = []
    are_cells = (reasons.EMPTY, reasons.VALUES)
    for problem in fitted.problems:
        if fitted.columns[problem.column].predict:
            fitted.values.pop(problem.column, None)
            if problem.code not in (reasons.NO_COLUMN, reasons.EMPTY):
                message = problem.with_column().prefixed("the right answers are not compared: ")
                odd.append(Note("", message, names_lines=problem.names_lines))
        elif problem.code == reasons.KIND:
            message = problem.message.with_remedies("until then, the answers may be wrong")
            odd.append(replace(problem, message=message))
        elif problem.code in are_cells or (problem.is_guess and count < MIN_COMPARED_ROWS):
            odd.append(problem)
        else:
            fatal.append(problem)
    return fatal, odd


def _right(fitted: MatchedTable, count: int) -> list[Any]:
    """For each row the right answer, None if it is not there."""
    targets = {name: column for name, column in fitted.columns.items() if column.predict}
    if not targets.keys() <= fitted.values.keys():
        return [None] * count
    if pair := time_and_event(targets):
        targets = {name: targets[name] for name in pair}
        fitted.values[pair[1]] = happened(targets[pair[1]], fitted.values[pair[1]])
    values = {name: fitted.values.pop(name).tolist() for name in targets}
    first, column = next(iter(targets.items()))
    if len(targets) == 1 and column.kind != "number":
        classes = column.classes
        if column.kind == "yes/no":
            return [None if v != v else classes[v > 0] for v in values[first]]
        return [None if not v >= 0 else classes[int(v)] for v in values[first]]
    rows = zip(*values.values(), strict=True)
    return [
        None if any(v != v for v in row) else dict(zip(targets, map(float, row), strict=True))
        for row in rows
    ]


def _by_names(model: Model, table: Table, source: str) -> tuple[Any, Any, list[Any]]:
    """Read a table of plain numbers.

    Returns the inputs of the usable rows, which rows are usable, and all rows' right answers."""
    here = {plain(name): name for name in table.columns}
    if absent := [name for name in model.facts["inputs"] if name not in here]:
        raise LearnerError(
            "data", f"{source} has no column {', '.join(absent[:MAX_PROBLEMS])}; give"
            f" {wanted_records(model)}",
        )  # fmt: skip
    x = numpy.stack([_numbers(table, here[name]) for name in model.facts["inputs"]], 1)
    usable = numpy.isfinite(x).all(1)
    targets = [name for name in model.facts.get("predicts", ()) if plain(name) in here]
    right: list[Any] = [None] * len(table)
    if targets and task_named(model.facts["target"]).has_classes:
        texts = table.columns[here[plain(targets[0])]]
        right = [text if text in model.classes or not model.classes else None for text in texts]
    elif targets and targets == [*model.facts["predicts"]]:
        y = numpy.stack([_numbers(table, here[plain(name)]) for name in targets], 1)
        right = [
            dict(zip(targets, row.tolist(), strict=True)) if numpy.isfinite(row).all() else None
            for row in y
        ]
    return x[usable], usable, right


def _numbers(table: Table, name: str) -> Any:
    cells = table.columns[name]
    return cells.converted(number) if cells.numbers is None else cells.numbers
