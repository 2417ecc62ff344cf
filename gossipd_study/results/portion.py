"""What the readers of new records share: their result, and what they say of unfit records."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from torch import Tensor

from gossipd import Model
from gossipd.exports.with_base import ModelWithBase
from gossipd.inputs.columns import read_columns
from gossipd.inputs.preparation import WHOLE
from gossipd.messages import Message
from learner.data.disk import brightness
from learner.data.held_out.records import Records


@dataclass(slots=True)
class Portion:
    """Some records that are answered together."""

    names: list[str]  # what each record is called
    x: Tensor  # their inputs, float32 [n, …]
    right: list[Any]  # each one's right answer: a class's name, numbers by name, or None
    kept: dict[str, list[str]]  # the texts of the columns to show beside the answers
    records: Records | None = None  # a table's digests, if they were asked for


def wanted_records(model: Model) -> str:
    """The records that a model reads, for an error message."""
    if columns := model.facts.get("columns"):
        return f"a table with the columns {', '.join(read_columns(columns))}"
    if names := model.facts.get("inputs"):
        return f"a table with the columns {', '.join(names)}"
    if isinstance(model, ModelWithBase):
        return "a picture or a folder of pictures"
    shape = ", ".join(map(str, model.facts["shape"]))
    pictures = "a picture, a folder of pictures, or " if model.facts.get("images") else ""
    return f"{pictures}an .npz file with an array x [n, {shape}]"


def brightness_notes(model: Model, files: Sequence[Path]) -> list[Message]:
    """A note if the pictures are unlike those of training."""
    if model.preparation < WHOLE:
        return []
    look = model.facts["images"]
    measured = brightness.survey(files, look.get("white", 0.0), look.get("window", ()))
    why = brightness.difference(measured, model.facts.get("brightness", ()))
    return [Message.of(why).prefixed("the answers may be wrong: ")] if why else []
