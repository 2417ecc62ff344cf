"""An exported model's answer for one record, in words."""

from __future__ import annotations

import math
import warnings
from collections.abc import Mapping
from pathlib import Path

from gossipd import Model
from gossipd.api.model_use import RecordAnswer
from gossipd.inputs.columns import doubts, is_missing, matched, read_columns
from gossipd.inputs.pictures import PictureDamaged
from gossipd.inputs.value_labels import without_labels
from gossipd.messages import Message
from gossipd.tasks.survival import RATIO
from gossipd_study.answer.outcome_words import amount_text, event_of, risk_text, within
from gossipd_study.model_questions import PredictRecord
from gossipd_study.results.portion import brightness_notes, wanted_records
from gossipd_study.results.used_model import (
    NOT_FINITE,
    assumptions,
    baseline_of,
    opened_model,
    titles,
)
from learner.errors import LearnerError

MAX_CLASSES = 5  # in words, the most probable ones; `values` has all


def answer(question: PredictRecord) -> RecordAnswer:
    """Answer for a row or a picture. Raises LearnerError, OSError."""
    with opened_model(question.model) as model:
        if bool(question.picture) == bool(model.facts.get("columns")):
            raise LearnerError("data", f"the model needs {wanted_records(model)}")
        if question.picture:
            values, doubtful = _for_picture(model, Path(question.picture))
        else:
            values, doubtful = _for_row(model, question.record)
        if not all(map(math.isfinite, values.values())):
            raise LearnerError("model", NOT_FINITE)
        return {
            "sentences": _sentences(model, values),
            "values": values,
            "warnings": doubtful,
            "notes": assumptions(model),
        }


def _for_picture(model: Model, picture: Path) -> tuple[dict[str, float], list[str]]:
    try:
        values = model.predict(picture)
    except PictureDamaged as error:
        message = Message.of(error).prefixed(f"{picture.name} is not readable as a picture: ")
        raise LearnerError("data", message) from None
    return values, [str(note.for_page()) for note in brightness_notes(model, [picture])]


def _for_row(model: Model, row: Mapping[str, str]) -> tuple[dict[str, float], list[str]]:
    columns = model.facts["columns"]
    if any(column.get("kind") == "picture" for column in columns.values()):
        # Its cell would be a path, and the page may name no file.
        raise LearnerError("data", f"the model needs {wanted_records(model)}")
    with warnings.catch_warnings(action="ignore"):  # they are the doubts below
        values = model.predict(row)

    headings = matched(columns, row)
    inputs = read_columns(columns)
    empty = []
    for name in inputs:
        cell = row.get(headings.get(name, ""), "").strip()
        if is_missing(cell) and cell not in columns[name].get("values", ()):
            empty.append(name)
    if len(empty) == len(inputs):
        raise LearnerError("data", Message("the record is empty", "enter at least one value"))
    unusual = doubts(columns, without_labels(columns, row), source="the study")
    doubtful = [f"The answer may be wrong: {doubt}. Check the value." for doubt in unusual]
    if empty:
        doubtful.append(f"Not given: {', '.join(empty)}. The answer is less certain for that.")
    return values, doubtful


def _sentences(model: Model, values: Mapping[str, float]) -> list[str]:
    scoring = model.scoring()
    if scoring.task.has_events:
        return _survival_sentences(model, values)
    title_of = titles(model)
    if not scoring.task.gives_probabilities:
        columns = model.facts["columns"]
        units = {name: column.get("unit", "") for name, column in columns.items()}
        return [
            f"The predicted {title_of[name]} is {amount_text(value, units[name])}."
            for name, value in values.items()
        ]
    names = sorted(values, key=lambda name: -values[name])
    if scoring.event_name:
        names = [scoring.event_name]
    elif scoring.task.has_classes:
        names = names[:MAX_CLASSES]
    return [f"The probability of {title_of[name]} is {risk_text(values[name])}." for name in names]


def _survival_sentences(model: Model, values: Mapping[str, float]) -> list[str]:
    event = event_of(model.facts["columns"])
    baseline = baseline_of(model)
    risks = [
        f"{risk_text(values[name])} {within(time, baseline.unit)}"
        for name, (time, _) in zip(baseline.names(), baseline.hazards, strict=True)
    ]
    sentences = []
    if risks:
        sentences.append(f"The risk of {event} is {risks.pop()}.")
    if risks:
        sentences.append(f"It is {', '.join(risks)}.")
    if RATIO in values:
        ratio = amount_text(values[RATIO])
        sentences.append(f"The hazard of {event} is {ratio} times that of a typical record.")
    return sentences or ["This file can rank records, but gives no risk for a single one."]
