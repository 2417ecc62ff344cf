"""Loads a table as the data source of a job, for `learner.data.sources`.

If the job describes its columns (`data.columns`), `by_columns` matches the table with them.
Otherwise `of_numbers` takes the table's numbers as they are. `source` is the path of the table.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import numpy

from gossipd.inputs.columns import plain
from gossipd.inputs.preparation import AS_STORED, NEWEST, WHOLE
from gossipd.messages import Message, Remedy
from learner.data.disk.encoding import CellEncoding, Encoding
from learner.data.disk.left_out import FOR_SCRIPTS, by_suffix
from learner.data.messages import asks_for_setting, chained, suffixed
from learner.data.tables import picture_inputs, plain_numbers
from learner.data.tables.converting import Problem
from learner.data.tables.files.notation import Unclear, named
from learner.data.tables.files.reading import Table, missing, read
from learner.data.tables.files.second_headers import second_headers_in
from learner.data.tables.matching import MatchedTable, fit
from learner.data.tables.samples import Samples, samples
from learner.errors import LearnerError
from learner.job import columns as job_columns
from learner.job.columns import OwnTable
from learner.job.reasons import UNREADABLE, joined, reason
from learner.job.settings import Data
from learner.schema import suggestion

SHOWN_PROBLEMS = 4
MAX_CLASSES = 20  # class numbers below this are never suspected of being amounts
DRAFT = Remedy(
    "gossipd init --data FILE --predict COLUMN writes a job for such a table",
    page="this study needs a number in every cell",
)


@dataclass(frozen=True, slots=True)
class TableSamples:
    """A table's inputs and targets, whether or not the job describes its columns."""

    x: Any  # float32 or float64 [n, inputs]
    y: Any  # int64 [n], or float [n] or [n, k]
    classes: tuple[str, ...] = ()
    inputs: tuple[str, ...] = ()  # the names of the inputs, if the job does not have them
    notes: tuple[Message, ...] = ()
    misread: LearnerError | None = None  # the error for rows that this preparation only notes
    by_columns: Samples | None = None  # further results, if the job describes its columns


def by_columns(
    source: str,
    columns: Mapping[str, Any],
    own: OwnTable,
    encoding: Encoding | None = None,
    data: Data | None = None,
) -> TableSamples:
    """Read a table, check it against the job's `columns`, and return its samples. `data` has the
    job's settings for reading, and `encoding` applies its base. Raises LearnerError (data).
    """
    wanted = job_columns.read(columns)
    table = opened(source, own, preparation=data.preparation if data else NEWEST)
    is_strict = data is not None and data.preparation >= WHOLE
    fitted = fit(table, wanted, own, is_strict=is_strict)
    if fitted.problems:
        raise does_not_fit(source, fitted.problems, own, notes=table.notes)
    # `of_cells` gives the base's features of a text or a picture. It encodes texts on demand.
    # Pictures are encoded now, and then looked up by their paths.
    of_cells: CellEncoding | None = encoding
    if picture_inputs.columns_of(fitted):
        if encoding is None or data is None:
            raise LearnerError(
                "job", Message("a column of pictures needs the job's base", "use load_job")
            )
        of_cells = picture_inputs.encoded(fitted, data, own, encoding)
    try:
        converted = samples(fitted, of_cells)
    except ValueError as error:
        raise LearnerError("data", f"{source}: {error}", UNREADABLE) from None
    predicted = [column for column in wanted.values() if column.predict]
    classes = predicted[0].classes if len(predicted) == 1 else ()
    misread = does_not_fit(source, fitted.questions, own, notes=()) if fitted.questions else None
    return TableSamples(
        converted.x,
        converted.y,
        classes,
        notes=_notes(table, fitted),
        misread=misread,
        by_columns=converted,
    )


def does_not_fit(
    source: str, problems: Sequence[Problem], own: OwnTable, *, notes: Sequence[str]
) -> LearnerError:
    """Build the error for a table's problems. A second header among the table's `notes` may be
    their cause, so it is named first.
    """
    messages = [note.message for note in second_headers_in(notes)]
    unsaid = [problem for problem in problems if problem.message not in messages]
    messages += [problem.with_column() for problem in unsaid[:SHOWN_PROBLEMS]]
    if len(unsaid) > SHOWN_PROBLEMS:
        messages.append(Message(f"and {len(unsaid) - SHOWN_PROBLEMS} more"))
    message = chained(messages).prefixed(
        f"{source} does not fit the job. ", page=f"{source} does not fit the study. "
    )
    # Other peers get only a code and the column's name, and nothing from the cells.
    for_members = joined(reason(problem.code, problem.column) for problem in problems)
    return LearnerError("data", _with_settings_file(message, own), for_members)


def _with_settings_file(message: Message, own: OwnTable) -> Message:
    """If a message asks for settings, add the name of the file in which to write them."""
    if not asks_for_setting(message):
        return message
    place = f" (in {own.file}, which you may have to create with its folder; then restart gossipd)"
    return suffixed(message, place, page="")


def _notes(table: Table, fitted: MatchedTable) -> tuple[Message, ...]:
    return (*map(Message, table.notes), *(note.with_column() for note in fitted.notes))


def opened(
    source: str, own: OwnTable, *, preparation: int = NEWEST, in_chunks: bool = False
) -> Table:
    """Read a table as `files.reading.read` does. If the owner has stored a matching for it, use its
    *notation*: the decimal mark and the order of dates. Raises LearnerError (data).
    """
    with _errors_of(source, own):
        if notation := own.matching.get("notation"):
            # Only the headings show whether the matching is for this table, so read the table
            # first. If it is for another table, read again without its notation.
            as_accepted = replace(own, **notation)
            table = read(source, as_accepted, preparation=preparation, in_chunks=in_chunks)
            if own.has_matching_for(table.columns):
                return table
        return read(source, own, preparation=preparation, in_chunks=in_chunks)


def chunks_of(table: Table, source: str, own: OwnTable) -> Iterator[Table]:
    """Yield the table itself or, if it is only a sample of a long file, all chunks of that file.
    Raises LearnerError (data).
    """
    with _errors_of(source, own):
        yield from [table] if table.chunks is None else table.chunks()


@contextmanager
def _errors_of(source: str, own: OwnTable) -> Iterator[None]:
    """Turn the errors of reading a table into LearnerError (data)."""
    try:
        yield
    except FileNotFoundError:
        message = Message(f"{source}: there is no such file", "check the path")
        raise LearnerError("data", message, UNREADABLE) from None
    except OSError as error:
        raise LearnerError("data", f"{source}: {error.strerror or error}", UNREADABLE) from error
    except Unclear as error:
        # The extension may show that the file is no table, and needs the owner's own script.
        if (what := by_suffix(Path(source))) in FOR_SCRIPTS:
            raise LearnerError(
                "data", what.prefixed(f"{source}: such files are "), UNREADABLE
            ) from error
        raise LearnerError(
            "data", _with_settings_file(Message.of(error).prefixed(f"{source}: "), own), UNREADABLE
        ) from error


def of_numbers(source: str, data: Data, own: OwnTable) -> TableSamples:
    """Return the samples of a table of plain numbers. The columns that `data.options.target` names
    are y; the others are x, in the file's order. Raises LearnerError (data).

    Version 1 of the preparation reads with `_as_written`, and later ones with `_interpreted`. The
    two may find different rows. So the job's own reader is tried first, and the other one only if
    that refuses the file.
    """
    wanted = data.options.get("target", "")
    names = [wanted] if isinstance(wanted, str) else list(wanted)
    is_version_1 = data.preparation == AS_STORED
    table = _as_written(source, names) if is_version_1 else None
    try:
        table = table or _interpreted(source, names, data, own)
    except LearnerError:
        if is_version_1 or (table := _as_written(source, names)) is None:
            raise
    # If neither the job nor the table names the classes, the targets are class numbers. Check that
    # they look like classes, except in version 1.
    if not data.task.has_classes or data.classes or table.classes or is_version_1:
        return table
    return replace(table, notes=table.notes + _check_class_numbers(source, names[0], table.y))


def _as_written(source: str, names: Sequence[str]) -> TableSamples | None:
    """Read a file that has only plain numbers, with the columns `names` as targets. Return None if
    the file is not of that kind.
    """
    if (numbers := plain_numbers.read(source, names)) is None:
        return None
    y = numbers.y[:, 0] if len(names) == 1 else numbers.y
    inputs = [name.removeprefix("#").strip() for name in numbers.inputs]
    return TableSamples(numbers.x, y, classes=(), inputs=_normalized(inputs))


def _interpreted(source: str, names: Sequence[str], data: Data, own: OwnTable) -> TableSamples:
    """Read a table in any supported format, with the columns `names` as targets. All inputs must be
    numbers, and no cell may be empty. Raises LearnerError (data).
    """
    table = opened(source, own, preparation=data.preparation)
    # The targets must be a proper subset of the columns, so that an input remains.
    if not names or not set(names) < table.columns.keys():
        wrong = next((name for name in names if name and name not in table.columns), "")
        if wrong:
            hint = f"{wrong!r} is no column ({suggestion(wrong, table.columns)})"
        else:
            hint = f"it has {named([*table.columns], 30)}"
        raise LearnerError(
            "data",
            Message(
                f"{source}: set data.options.target to the column to predict, or a list of them:"
                f" {hint}",
                Remedy("", page="ask the study's contact what it is called"),
                page=f"{source} lacks the column to predict: {hint}",
            ),
        )
    # The releases up to 0.3.0 left durations out, and their models have no input for them.
    durations = sorted(table.durations.difference(names))
    notes = tuple(
        Message(f"{name}: durations are no inputs of a job without columns", DRAFT)
        for name in durations
    )
    inputs = [name for name in table.columns if name not in names and name not in durations]
    x = numpy.stack([_numbers(source, table, name) for name in inputs], 1)
    classes: tuple[str, ...] = ()
    y = table.columns[names[0]]
    # A single target with texts has the names of classes. Number them in sorted order.
    if len(names) == 1 and data.task.has_classes and y.numbers is None:
        if missing(y).any():
            raise _empty_cells_error(source, table, names[0])
        classes = tuple(sorted(y.counts))
        labels = y.converted({text: float(place) for place, text in enumerate(classes)}.get)
        return TableSamples(x, labels.astype(numpy.int64), classes, _normalized(inputs), notes)
    values = numpy.stack([_numbers(source, table, name) for name in names], 1)
    return TableSamples(
        x, values[:, 0] if len(names) == 1 else values, (), _normalized(inputs), notes
    )


def _normalized(inputs: Sequence[str]) -> tuple[str, ...]:
    """Normalize the names as peers compare them: without regard to case and units."""
    return tuple(map(plain, inputs))


def _numbers(source: str, table: Table, name: str) -> Any:
    """Return a column's numbers. Raises LearnerError (data) if it has empty cells or texts."""
    cells = table.columns[name]
    if missing(cells).any():
        raise _empty_cells_error(source, table, name)
    if cells.numbers is None:
        raise LearnerError(
            "data", Message(f"{source}: {name} has texts ({named(list(cells.counts), 3)})", DRAFT)
        )
    return cells.numbers


def _empty_cells_error(source: str, table: Table, name: str) -> LearnerError:
    empty = missing(table.columns[name])
    verb = "cell is" if empty.sum() == 1 else "cells are"
    return LearnerError(
        "data",
        Message(
            f"{source}: {int(empty.sum())} {verb} empty in {name} ({table.places(empty)})", DRAFT
        ),
    )


def _check_class_numbers(source: str, name: str, values: Any) -> tuple[Message, ...]:
    """Return a note if most class numbers up to the largest do not occur. Raises LearnerError
    (data) if the values also seldom repeat: such values, like prices, are not classes.
    """
    different = numpy.unique(values)
    if not len(different) or different[-1] < max(MAX_CLASSES, 2 * len(different)):
        return ()
    message = Message(
        f"{name} has whole numbers up to {different[-1]:g}, and only {len(different)} of them"
        " occur",
        Remedy(
            'to predict an amount set data.target = "value"',
            page="if they are amounts, tell the study's contact",
        ),
    )
    if 2 * len(different) > len(values):
        raise LearnerError("data", message.prefixed(f"{source}: "))
    return (message,)
