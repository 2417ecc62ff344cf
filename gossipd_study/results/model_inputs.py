"""What an exported model reads, and how an owner's records fit that.

Only the file's header is read, without PyTorch. The file may come from anybody.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from gossipd.api.model_use import ModelInputs, RecordField
from gossipd.inputs.columns import picture_columns, read_columns, usual_numbers
from gossipd.inputs.limits import MAX_MODEL_HEADER_BYTES
from gossipd.inputs.preparation import UNNAMED
from gossipd.inputs.value_labels import with_label
from gossipd.messages import ASK_OPERATOR, Message, Remedy
from gossipd_study.answer.outcome_words import outcome_of
from gossipd_study.drafts.proposals.match_view import classes_view
from gossipd_study.drafts.proposals.previews import folder_view, show_table
from gossipd_study.model_questions import DescribeModel, MatchRecords
from gossipd_study.questions import ShowData, Shown
from learner.errors import LearnerError
from learner.job.brought_code import is_brought
from learner.job.columns import OwnTable, read
from learner.job.references import is_code_reference
from learner.job.settings import Data, Job
from learner.metadata.checkpoint_metadata import read_metadata
from learner.metadata.model_figures import EXPORTED

NO_MODEL = Message(
    "this file is no model of gossipd, or is damaged",
    "ask its sender for the file that ends with .safetensors",
)
USE_PREDICT = Remedy(
    "use gossipctl predict FILE RECORDS", page=f"{ASK_OPERATOR} to predict with it"
)
HAS_CODE = Message("this model needs code of its authors, which is never run here", USE_PREDICT)
NO_COLUMNS = Message("this model's file does not describe its columns", USE_PREDICT)


@contextmanager
def _reading_header() -> Iterator[None]:
    try:
        yield
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError):
        raise LearnerError("model", NO_MODEL) from None


def _facts(file: str) -> dict[str, Any]:
    return dict(json.loads(read_metadata(Path(file), MAX_MODEL_HEADER_BYTES)[EXPORTED]))


def _obstacle(facts: Mapping[str, Any]) -> Message | None:
    name = facts["model"]["name"]
    if "shape" not in facts or is_code_reference(name) or is_brought(name):
        return HAS_CODE
    if not (facts.get("columns") or facts.get("images")):
        return NO_COLUMNS
    return None


def usable_facts(file: str) -> dict[str, Any]:
    """Return what a file says of a model that needs no code. Raises LearnerError, OSError."""
    with _reading_header():
        facts = _facts(file)
        if obstacle := _obstacle(facts):
            raise LearnerError("model", obstacle)
    return facts


def describe(question: DescribeModel) -> ModelInputs:
    """Describe a model's outcome and its inputs. Raises LearnerError, SchemaError, OSError."""
    with _reading_header():
        facts = _facts(question.file)
        columns = facts.get("columns") or {}
        job = facts.get("job") or {}
        obstacle = _obstacle(facts)
        classes = " or ".join(f"“{name}”" for name in facts.get("classes", ()))
        return {
            "title": job.get("study", {}).get("title") or job.get("name", ""),
            "run": facts.get("run", ""),
            "predicts": classes if classes and not columns else outcome_of(columns),
            "needs": "table" if columns else "pictures",
            "obstacle": str(obstacle.for_page()) if obstacle else "",
            "fields": [] if picture_columns(columns) else _fields(columns),
            # Risks by a time are always those of the site that exported the model.
            "sites": [] if "baseline" in facts else list(facts.get("site_intercepts", ())),
        }


def _fields(columns: Mapping[str, Any]) -> list[RecordField]:
    parsed = read(columns, "the model")
    fields: list[RecordField] = []
    for name in read_columns(columns):
        column = parsed[name]
        hints = [column.description]
        if column.kind == "number" and column.labels:
            hints.append(", ".join(with_label(value, column.labels) for value in column.labels))
        elif column.levels:
            hints.append(f"In the study: {', '.join(f'{level:g}' for level in column.levels)}")
        elif column.kind == "number" and column.spread:
            hints.append(f"In the study: {usual_numbers(columns[name])} (rough)")
        fields.append(
            {
                "name": name,
                "kind": column.kind,
                "unit": column.unit,
                "hint": " · ".join(filter(None, hints)),
                "choices": {value: with_label(value, column.labels) for value in column.classes},
                "takes_others": bool(column.buckets) or not column.classes,
            }
        )
    return fields


def match(question: MatchRecords) -> Shown:
    """Propose how records match the model, as for a site that joins its study.

    Raises LearnerError, SchemaError, OSError."""
    facts = usable_facts(question.file)
    if not facts.get("columns"):
        file = folder_view(Path(question.records))
        view = classes_view(facts["classes"], file["classes"], OwnTable(**question.own))
        return Shown(file, view, question.own)
    data = Data(
        columns=facts["columns"],
        target=facts["target"],
        preparation=facts.get("preparation", UNNAMED),
    )
    table = ShowData(f"csv:{question.records}", "", question.own)
    return show_table(table, question.records, Job(data=data))
