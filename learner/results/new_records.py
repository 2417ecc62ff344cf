"""Read new records for an exported model, as its own training data were read.

Rules kept here:
- a table is compared with the model's columns as in training, but a few odd rows do not make it
  another owner's table: what is odd is named, and counts as missing. Empty cells are named too;
- a record without anything that the model reads gets no answer;
- right answers are optional, and compared where they are.
"""

from __future__ import annotations

import unicodedata
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy
import torch
from torch import Tensor

from gossipd import Model
from gossipd.exports.with_base import ModelWithBase
from gossipd.inputs.columns import matched, number, picture_columns, plain, read_columns, usual
from gossipd.inputs.preparation import AS_SEEN, WHOLE
from gossipd.tasks import task_named
from learner.data.disk import archives, arrays, brightness
from learner.data.disk.encoding import CellEncoding
from learner.data.disk.listing import is_picture, listed
from learner.data.disk.readers import select
from learner.data.tables import picture_inputs
from learner.data.tables.converting import Problem
from learner.data.tables.encoding import as_rule, unusual
from learner.data.tables.events import happened, time_and_event
from learner.data.tables.files.cells import Mask
from learner.data.tables.files.notation import named
from learner.data.tables.files.reading import Table, missing
from learner.data.tables.matching import Fit, fit, inputs
from learner.data.tables.source import OWN_SETTINGS, opened
from learner.data.tables.suspicions import FEWEST
from learner.errors import LearnerError
from learner.job import columns as meaning
from learner.job import reasons
from learner.job.columns import Column, OwnTable
from learner.schema import suggestion

PORTION = 64  # records that are answered at a time
TEXTS_AT_ONCE = 1024
MOST_PROBLEMS = 4
MOST_EMPTY = 5  # columns whose empty cells are named with their lines


@dataclass(slots=True)
class Portion:
    """Some records: what each is called, and their inputs, float32 [n, …]. `right`: the right
    answer as far as it is known, the name of a class, or numbers by name. `kept`: the texts of the
    columns to show beside the answers."""

    names: list[str]
    x: Tensor
    right: list[Any]
    kept: list[dict[str, str]]


def portions(
    model: Model, records: str, own: OwnTable, keep: Sequence[str], notes: list[str]
) -> Iterator[Portion]:
    """The records in a file or a folder. What cannot be read is added to `notes`. Raises
    LearnerError, SchemaError, OSError."""
    path = Path(records).expanduser()
    if path.is_dir() or is_picture(path):
        return _pictures(model, path, notes)
    if path.suffix.lower() == ".npz":
        if isinstance(model, ModelWithBase):
            raise LearnerError("data", f"the model does not read arrays; give {_wanted(model)}")
        return _arrays(model, path)
    if not (model.facts.get("columns") or model.facts.get("inputs")):
        raise LearnerError("data", f"the model does not read tables; give {_wanted(model)}")
    table = opened(records, own, preparation=model.preparation)
    return _table(model, table, records, own, keep, notes)


def _wanted(model: Model) -> str:
    """What a model needs instead."""
    if columns := model.facts.get("columns"):
        return f"a table with the columns {', '.join(read_columns(columns))}"
    if names := model.facts.get("inputs"):
        return f"a table with the columns {', '.join(names)}"
    if isinstance(model, ModelWithBase):
        return "a picture or a folder of pictures"
    shape = ", ".join(map(str, model.facts["shape"]))
    pictures = "a picture, a folder of pictures, or " if model.facts.get("images") else ""
    return f"{pictures}an .npz file with an array x [n, {shape}]"


def _pictures(model: Model, path: Path, notes: list[str]) -> Iterator[Portion]:
    columns = model.facts.get("columns") or {}
    if not model.facts.get("images"):
        raise LearnerError("data", f"the model does not read pictures; give {_wanted(model)}")
    if len(read_columns(columns)) > 1:
        raise LearnerError("data", f"the model needs more than a picture; give {_wanted(model)}")
    files = _pictures_in(path, model, notes) if path.is_dir() else [path]
    notes += _on_brightness(model, files)
    for start in range(0, len(files), PORTION):
        some = files[start : start + PORTION]
        x, damaged = model.picture_inputs(some)
        if any(columns[name].get("flag") for name in picture_columns(columns)):
            x = torch.nn.functional.pad(x, (0, 1))  # no picture is missing
        portion = Portion([], x, [], [])
        for place, file in enumerate(some):
            name = str(file.relative_to(path)) if path.is_dir() else file.name
            if place in damaged:
                notes.append(f"{name} is not readable as a picture ({damaged[place]})")
                continue
            portion.names.append(name)
            portion.right.append(_class_of(name, model.classes))
            portion.kept.append({})
        if portion.names:
            yield portion


def _on_brightness(model: Model, files: Sequence[Path]) -> list[str]:
    """A note if the pictures are unlike those of training."""
    if model.preparation < WHOLE:
        return []
    look = model.facts["images"]
    found = brightness.survey(files, look.get("white", 0.0), look.get("window", ()))
    why = brightness.difference(found, model.facts.get("brightness", ()))
    return [f"the answers may be wrong: {why}"] * bool(why)


def _pictures_in(folder: Path, model: Model, notes: list[str]) -> list[Path]:
    found = listed(
        folder,
        [folder],
        preparation=max(model.preparation, AS_SEEN),
        white=model.facts["images"].get("white", 0.0),
        advice="for this older model, save them as PNG in the folder itself",
    )
    left_out = found.left_out.with_names(folder)
    if not found.pictures[0]:
        message = ". ".join([f"{folder}: there is no picture in this folder", *left_out])
        raise LearnerError("data", message)
    notes += left_out
    return found.pictures[0]


def _class_of(name: str, classes: Sequence[str]) -> str | None:
    """The class whose folder a picture is in."""
    folders = {unicodedata.normalize("NFC", part) for part in Path(name).parts[:-1]}
    found = [known for known in classes if unicodedata.normalize("NFC", known) in folders]
    return found[0] if len(found) == 1 else None


def _arrays(model: Model, path: Path) -> Iterator[Portion]:
    found = archives.read(path)
    if "x" not in found:
        raise LearnerError("data", f"{path} has no array x")
    x, task = found["x"], task_named(model.facts["target"])
    if not hasattr(x, "read"):
        have_pixels = model.facts.get("have_pixels", False)
        x = arrays.inputs(x, str(path), have_pixels=have_pixels, preparation=model.preparation)
    else:
        x = x.prepared_by(model.preparation)
    if [*x.shape[1:]] != [*model.facts["shape"]]:
        raise LearnerError("data", f"{path}: x is {[*x.shape]}; give {_wanted(model)}")
    y = arrays.targets(found["y"], task, str(path)) if "y" in found else None
    names = [*model.answers(torch.zeros(1, model.facts["outputs"]))[0]]
    for start in range(0, x.shape[0], PORTION):
        chosen = torch.arange(start, min(start + PORTION, x.shape[0]))
        some = select(x, chosen)
        right = [None] * len(chosen) if y is None else task.truths(y[chosen], names)
        yield Portion(
            [f"x[{place}]" for place in chosen.tolist()],
            some if isinstance(some, Tensor) else some.read(torch.arange(len(chosen)), 0),
            right,
            [{} for _ in chosen],
        )


def _table(
    model: Model, table: Table, source: str, own: OwnTable, keep: Sequence[str], notes: list[str]
) -> Iterator[Portion]:
    for name in keep:
        if name not in table.columns:
            hint = suggestion(name, table.columns)
            raise LearnerError("data", f"{source} has no column {name!r} ({hint})")
    kept = {name: [*table.columns[name].written] for name in keep}
    notes += table.notes
    table = table.with_known_lines()
    if columns := model.facts.get("columns"):
        found, usable, right = _by_columns(meaning.read(columns), table, source, own, notes)
        encoding: CellEncoding | None = None
        if isinstance(model, ModelWithBase) and picture_columns(columns):
            encoding, is_damaged = _table_pictures(model, found, notes)
            usable &= ~is_damaged
        elif isinstance(model, ModelWithBase):
            encoding = _Texts(model)
            cuts = {name: model.cut(texts) for name, texts in found.texts.items()}
            notes += [f"{name}: {cut}" for name, cut in cuts.items() if cut.texts]
        x = inputs(found, usable, encoding)
    else:
        x, usable, right = _by_names(model, table, source)
    if not usable.all():
        notes.append(f"{table.places(~usable)}: there is nothing that the model can read")
    places, lines = numpy.flatnonzero(usable).tolist(), table.lines
    for start in range(0, len(places), PORTION):
        chosen = places[start : start + PORTION]
        yield Portion(
            [f"line {lines[place]}" for place in chosen],
            torch.from_numpy(numpy.ascontiguousarray(x[start : start + PORTION])).float(),
            [right[place] for place in chosen],
            [{name: texts[place] for name, texts in kept.items()} for place in chosen],
        )


def _table_pictures(
    model: ModelWithBase, found: Fit, notes: list[str]
) -> tuple[CellEncoding, Mask]:
    """The features of a table's pictures, and the rows with one that cannot be read."""
    columns = [found.texts[name] for name in picture_inputs.columns_of(found)]
    paths = sorted({path for cells in columns for path in cells.counts if path})
    x, damaged = model.picture_inputs(paths)
    notes += [f"{paths[at]} is not readable as a picture ({why})" for at, why in damaged.items()]
    notes += _on_brightness(model, [*map(Path, paths)])
    read = [path for at, path in enumerate(paths) if at not in damaged]
    rows = [cells.rows_with(paths[at] for at in damaged) for cells in columns]
    places = {path: at for at, path in enumerate(read)}
    return picture_inputs.ByPath(x, places, model.base.width), numpy.logical_or.reduce(rows)


class _Texts:
    """A `CellEncoding` of texts."""

    def __init__(self, model: ModelWithBase) -> None:
        self._model, self.width = model, model.text_width

    def texts(self, texts: Sequence[str]) -> Iterator[Any]:
        for start in range(0, len(texts), TEXTS_AT_ONCE):
            yield from self._model.encoded(texts[start : start + TEXTS_AT_ONCE]).numpy()


def _by_columns(
    columns: Mapping[str, Column], table: Table, source: str, own: OwnTable, notes: list[str]
) -> tuple[Fit, Any, list[Any]]:
    """The values of the columns, which rows are usable, and the right answers of all rows."""
    count = len(table)
    renamed = own.for_table(table.columns).names
    here = matched([name for name in columns if name not in renamed], table.columns)
    cells = {name: table.columns.get(renamed.get(name, here.get(name, ""))) for name in columns}
    found = fit(table, columns, own, is_split=False)
    found.problems, odd = _sorted_out(found, count)
    notes += [*found.notes, *odd]
    if found.problems:
        more = len(found.problems) - MOST_PROBLEMS
        shown = "; ".join(map(str, found.problems[:MOST_PROBLEMS])) + f"; and {more} more" * (
            more > 0
        )
        if OWN_SETTINGS in shown:
            shown += f" (in {own.file}, and name it with --config)"
        if any(problem.code == reasons.NO_COLUMN for problem in found.problems):
            shown += "; what was not measured may be an empty column"
        raise LearnerError("data", f"{source} does not fit the model. {shown}")
    right = _right(found, count)
    names = read_columns({name: as_rule(column) for name, column in columns.items()})
    usable = numpy.zeros(count, numpy.bool_)
    for name in names:
        column, values = columns[name], found.values[name]
        usable |= ~numpy.isnan(values)
        if (far := unusual(column, values)).any():
            notes.append(
                f"{name} is far from {usual(as_rule(column))} ({table.places(far)}); these answers"
                " may be wrong"
            )
    # Other cells without a value, and columns without any, are named above.
    empty = {
        name: usable & numpy.isnan(found.values[name]) & missing(some)
        for name in names
        if 0 < found.missing.get(name, 0) < count and (some := cells[name]) is not None
    }
    notes += _on_empty_cells(table, {name: rows for name, rows in empty.items() if rows.any()})
    return found, usable, right


def _on_empty_cells(table: Table, empty: Mapping[str, Mask]) -> list[str]:
    """A line for each of the columns that have the most, and one for all records."""
    if not empty:
        return []
    counts = Counter({name: int(rows.sum()) for name, rows in empty.items()})
    notes = [
        f"{name}: {count:,} cell{'s are' if count > 1 else ' is'} empty"
        f" ({table.places(empty[name])})"
        for name, count in counts.most_common(MOST_EMPTY)
    ]
    if others := [name for name, _ in counts.most_common()[MOST_EMPTY:]]:
        notes.append(f"there are also empty cells in {named(others)}")
    records = int(numpy.logical_or.reduce([*empty.values()]).sum())
    answers = f"{records:,} answers were" if records > 1 else "1 answer was"
    return [*notes, f"{answers} given without the values of empty cells, and may be less exact"]


def _sorted_out(found: Fit, count: int) -> tuple[list[Problem], list[str]]:
    """The problems for which no record can be answered, and what to say of the others."""
    fatal, odd = [], []
    are_cells = (reasons.EMPTY, reasons.KIND, reasons.VALUES)
    for problem in found.problems:
        if found.columns[problem.column].predict:
            found.values.pop(problem.column, None)
            if problem.code not in (reasons.NO_COLUMN, reasons.EMPTY):
                odd.append(f"the right answers are not compared: {problem}")
        elif problem.code in are_cells or (problem.is_guess and count < FEWEST):
            odd.append(str(problem))
        else:
            fatal.append(problem)
    return fatal, odd


def _right(found: Fit, count: int) -> list[Any]:
    """For each row the right answer, None if it is not there."""
    targets = {name: column for name, column in found.columns.items() if column.predict}
    if not targets.keys() <= found.values.keys():
        return [None] * count
    if pair := time_and_event(targets):
        targets = {name: targets[name] for name in pair}
        found.values[pair[1]] = happened(targets[pair[1]], found.values[pair[1]])
    values = {name: found.values.pop(name).tolist() for name in targets}
    first, column = next(iter(targets.items()))
    if len(targets) == 1 and column.kind != "number":
        if column.kind == "yes/no":
            return [None if v != v else column.classes[v > 0] for v in values[first]]
        return [None if not v >= 0 else column.classes[int(v)] for v in values[first]]
    rows = zip(*values.values(), strict=True)
    return [
        None if any(v != v for v in row) else dict(zip(targets, map(float, row), strict=True))
        for row in rows
    ]


def _by_names(model: Model, table: Table, source: str) -> tuple[Any, Any, list[Any]]:
    """For a table of plain numbers: the inputs of the usable rows, and else the same."""
    here = {plain(name): name for name in table.columns}
    if absent := [name for name in model.facts["inputs"] if name not in here]:
        raise LearnerError(
            "data", f"{source} has no column {', '.join(absent[:MOST_PROBLEMS])}; give"
            f" {_wanted(model)}",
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
