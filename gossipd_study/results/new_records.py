"""Read new records for an exported model, as its own training data were read.

Right answers are optional, and are compared with the model's where they exist.
"""

from __future__ import annotations

import unicodedata
from collections.abc import Generator, Mapping, Sequence
from pathlib import Path

import torch
from torch import Tensor

from gossipd import Model
from gossipd.exports.with_base import ModelWithBase
from gossipd.inputs.columns import picture_columns, read_columns
from gossipd.inputs.preparation import AS_SEEN
from gossipd.messages import Message
from gossipd.tasks import task_named
from gossipd_study.results.new_tables import table_portions
from gossipd_study.results.portion import Portion, brightness_notes, wanted_records
from learner.data.disk import archives, arrays
from learner.data.disk.listing import is_picture, listed
from learner.data.disk.readers import select
from learner.data.messages import chained
from learner.data.tables.source import opened
from learner.errors import LearnerError
from learner.job.columns import OwnTable
from learner.job.data_sources import parquet_files

PORTION = 64  # records that are answered at a time


def portions(
    model: Model, records: str, own: OwnTable, keep: Sequence[str], notes: list[Message]
) -> Generator[Portion]:
    """Yield the records in a file or a folder. After the last, `notes` say what cannot be read.

    Raises LearnerError, SchemaError, OSError."""
    path = Path(records).expanduser()
    if are_pictures(path):
        return _pictures(model, path, own, notes)
    if path.suffix.lower() == ".npz":
        if isinstance(model, ModelWithBase):
            raise LearnerError(
                "data", Message("the model does not read arrays", f"give {wanted_records(model)}")
            )
        return _arrays(model, path)
    if not (model.facts.get("columns") or model.facts.get("inputs")):
        raise LearnerError(
            "data", Message("the model does not read tables", f"give {wanted_records(model)}")
        )
    table = opened(records, own, preparation=model.preparation, in_chunks=True)
    return table_portions(model, table, records, own, keep, notes)


def are_pictures(path: Path) -> bool:
    """Whether new records are a picture, or a folder that is no table."""
    return not parquet_files(path) if path.is_dir() else is_picture(path)


def _pictures(model: Model, path: Path, own: OwnTable, notes: list[Message]) -> Generator[Portion]:
    columns = model.facts.get("columns") or {}
    if not model.facts.get("images"):
        raise LearnerError(
            "data", Message("the model does not read pictures", f"give {wanted_records(model)}")
        )
    if len(read_columns(columns)) > 1:
        raise LearnerError(
            "data", Message("the model needs more than a picture", f"give {wanted_records(model)}")
        )
    files = _pictures_in(path, model, notes) if path.is_dir() else [path]
    renamed = own.classes_by_folder(model.classes)
    notes += brightness_notes(model, files)
    for start in range(0, len(files), PORTION):
        some = files[start : start + PORTION]
        x, damaged = model.picture_inputs(some)
        if any(columns[name].get("flag") for name in picture_columns(columns)):
            x = torch.nn.functional.pad(x, (0, 1))  # no picture is missing
        portion = Portion([], x, [], {})
        for place, file in enumerate(some):
            name = file.relative_to(path).as_posix() if path.is_dir() else file.name
            if place in damaged:
                notes.append(Message(f"{name} is not readable as a picture ({damaged[place]})"))
                continue
            portion.names.append(name)
            portion.right.append(_class_of(name, model.classes, renamed))
        if portion.names:
            yield portion


def _pictures_in(folder: Path, model: Model, notes: list[Message]) -> list[Path]:
    listing = listed(
        folder,
        [folder],
        preparation=max(model.preparation, AS_SEEN),
        white=model.facts["images"].get("white", 0.0),
        advice="for this older model, save them as PNG in the folder itself",
    )
    left_out = listing.left_out.with_names(folder)
    if not listing.pictures[0]:
        message = chained([Message(f"{folder}: there is no picture in this folder"), *left_out])
        raise LearnerError("data", message)
    notes += left_out
    return listing.pictures[0]


def _class_of(name: str, classes: Sequence[str], renamed: Mapping[str, str]) -> str | None:
    """The class whose folder a picture is in."""
    folders = {unicodedata.normalize("NFC", part) for part in Path(name).parts[:-1]}
    folders = {unicodedata.normalize("NFC", renamed.get(folder, folder)) for folder in folders}
    matching = [known for known in classes if unicodedata.normalize("NFC", known) in folders]
    return matching[0] if len(matching) == 1 else None


def _arrays(model: Model, path: Path) -> Generator[Portion]:
    stored = archives.read(path)
    if "x" not in stored:
        raise LearnerError("data", f"{path} has no array x")
    x = stored["x"]
    task = task_named(model.facts["target"])
    if not hasattr(x, "read"):
        have_pixels = model.facts.get("have_pixels", False)
        x = arrays.inputs(x, str(path), have_pixels=have_pixels, preparation=model.preparation)
    else:
        x = x.prepared_by(model.preparation)
    if [*x.shape[1:]] != [*model.facts["shape"]]:
        raise LearnerError(
            "data", Message(f"{path}: x is {[*x.shape]}", f"give {wanted_records(model)}")
        )
    y = arrays.targets(stored["y"], task, str(path)) if "y" in stored else None
    names = [*model.answers(torch.zeros(1, model.facts["outputs"]))[0]]
    for start in range(0, x.shape[0], PORTION):
        chosen = torch.arange(start, min(start + PORTION, x.shape[0]))
        some = select(x, chosen)
        right = [None] * len(chosen) if y is None else task.truths(y[chosen], names)
        yield Portion(
            [f"x[{place}]" for place in chosen.tolist()],
            some if isinstance(some, Tensor) else some.read(torch.arange(len(chosen)), 0),
            right,
            {},
        )
