"""Answers of an exported model for new records, for `gossipctl predict`.

Rules kept here:
- what cannot be read is named, and the other records are answered;
- no code that a model file names is imported, unless the user names it too. Code inside the file
  is not taken from there: `gossipd_study.commands.model_code` passes on the text that the owner
  approved.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from functools import partial
from typing import Any

import torch
from torch import Tensor

import gossipd
from gossipd.exports.with_base import ModelWithBase
from gossipd.inputs.bare_weights import BareModel
from gossipd.inputs.value_labels import class_labels
from gossipd.messages import ASK_OPERATOR, Message, Remedy
from gossipd_study.questions import Predict
from gossipd_study.results.bare_weights import complete
from gossipd_study.results.new_records import PORTION, portions
from gossipd_study.results.portion import Portion
from gossipd_study.results.right_answers import RightAnswers
from learner import imports
from learner.data.messages import chained
from learner.errors import LearnerError
from learner.job import references
from learner.job.brought_code import is_brought
from learner.job.columns import OwnTable
from learner.job.proposal import (
    changed_columns,
)
from learner.protocol.answers import Answered
from learner.training.device import choose

SMALL_BATCH = 512  # rows in one pass through a built-in network: they fit the processor's cache


def answered(file: str, records: str, own: Mapping[str, Any], **options: Any) -> dict[str, Any]:
    """Answer in this process. The arguments are the fields of `Predict`.

    Raises LearnerError, SchemaError, ValueError, OSError."""
    return _answer(Predict(file, records, dict(own), **options))


def answer(question: Predict) -> dict[str, Any]:
    """Answer for the command line. Raises LearnerError, OSError."""
    try:
        return _answer(question)
    except ValueError as error:  # `gossipd.load` and its models raise these
        raise LearnerError("model", Message.of(error)) from None


def _prepare(model: gossipd.Model, question: Predict) -> list[Message]:
    """Choose the model's site and build its network. Returns what the answers assume."""
    model.assume_site(question.site)
    notes = _assumed_site(model)
    build = _failures_of(question.network)(partial(_build, model, question.network, question.code))
    if isinstance(model, BareModel):
        assumptions = complete(
            model,
            question.records,
            OwnTable(**question.own),
            trained_by=question.trained_by,
            network=question.network,
            build=build,
        )
        notes += map(Message, assumptions)
    else:
        build()
        if question.trained_by:
            notes.append(
                Message("--trained-by is not needed for this file, and was not read", page="")
            )
    matching = question.own.get("matching")
    if matching and not matching.get("names"):
        changed = ", ".join(sorted(changed_columns(matching))) or "the table"
        remedy = Remedy(
            "if this table is written as the job says, use --config with an empty file",
            page="write new records as in the file that you chose for it",
        )
        is_matched = f"{changed}: read by your matching for this"
        notes.append(Message(f"{is_matched} job", remedy, page=f"{is_matched} study"))
    return notes


def _answer(question: Predict) -> dict[str, Any]:
    """Load the model, answer for the records portion by portion, and judge the answers."""
    model = gossipd.load(question.file, base=question.base, download=False)
    if not question.records:
        return {"facts": model.facts}
    notes = _prepare(model, question)
    network = question.network
    scoring = model.scoring(threshold=question.threshold, event=question.event)
    run = _failures_of(network)(runner(model, network, choose(question.device)))
    known = RightAnswers(scoring, is_exact=question.most_rows is None)
    decides = scoring.task.has_classes or question.threshold is not None

    def for_portion(portion: Portion) -> Answered:
        outputs = run(portion.x)
        with _failures_of(network):
            answers = model.answer_columns(outputs)
        known.add(outputs, answers, portion.right)
        decided = scoring.task.decisions(answers, scoring) if decides else None
        values = {name: column.tolist() for name, column in answers.items()}
        return Answered(
            portion.names, portion.kept, decided or [None] * len(outputs), values, portion.right
        )

    own = OwnTable(**question.own)
    with closing(portions(model, question.records, own, question.keep, notes)) as read:
        reply = _rows(map(for_portion, read), question.most_rows, question.descriptor)
    if not reply["rows"]:
        message = chained(notes).prefixed(f"{question.records}: no record can be read. ")
        raise LearnerError("data", message)
    notes += map(Message, known.notes())
    columns = model.facts.get("columns") or {}
    return {
        "target": scoring.task.name,
        **reply,
        "notes": [str(note) for note in notes],
        "page_notes": [str(note.for_page()) for note in notes if note.page],
        "figures": known.figures(),
        "metrics": known.metrics(),
        "event": scoring.event_name,
        "threshold": question.threshold,
        "units": {name: column.get("unit", "") for name, column in columns.items()},
        **({"labels": labels} if (labels := class_labels(columns)) else {}),
        **({"site": model.site or None} if model.sites else {}),
    }


def runner(
    model: gossipd.Model, own_network: str, device: torch.device
) -> Callable[[Tensor], Tensor]:
    """Move the model to the `device`, and return a function that runs it.

    That takes inputs [n, …] and gives outputs float32 [n, k], both on the CPU."""
    network = model.network().to(device)
    if isinstance(model, ModelWithBase):
        model.encoder.body.to(device)
    is_small = not (own_network or isinstance(model, ModelWithBase))

    @torch.no_grad()
    def run(x: Tensor) -> Tensor:
        batches = torch.split(x, SMALL_BATCH if is_small else PORTION)
        outputs = torch.cat([network(batch.to(device)).float() for batch in batches])
        if len(outputs) != len(x):
            raise ValueError(f"the network gives {len(outputs)} answers for {len(x)} records")
        return outputs.cpu()

    return run


def _rows(answers: Iterable[Answered], most: int | None, descriptor: int | None) -> dict[str, Any]:
    """The part of the answer that is about single records. Raises LearnerError."""
    rows = list[dict[str, Any]]()
    count = 0
    right = None
    for some in answers:
        rows += some.rows(None if most is None else most - len(rows))
        count = count + len(some.record)
        right = right or next(filter(None, some.right), None)
        if descriptor is not None:
            try:
                with open(descriptor, "wb", closefd=False) as file:
                    file.write(some.line())
            except OSError as error:
                raise LearnerError("disk", f"the answers were not written: {error}") from None
    return {"rows": rows, **({"count": count, "first_right": right} if count > len(rows) else {})}


def _assumed_site(model: gossipd.Model) -> list[Message]:
    if "baseline" in model.facts and (own := model.facts.get("figures_at")):
        remedy = "for records of another site, use that site's export"
        return [Message(f"{own} exported the model", remedy)]
    if model.site:
        return [Message(f"the answers assume the base rate of {model.site}")]
    if not model.sites:
        return []
    name_site = Remedy(f"for records of {', '.join(model.sites)}, add --site NAME", page="")
    return [Message("the answers assume a new site, with a typical base rate", name_site)]


@contextmanager
def _failures_of(network: str) -> Iterator[None]:
    """Raises what goes wrong in a network of own code as LearnerError."""
    try:
        yield
    except Exception as error:
        if not network or isinstance(error, LearnerError | torch.OutOfMemoryError):
            raise
        raise LearnerError("model", f"{network} fails: {type(error).__name__}: {error}") from error


def _build(model: gossipd.Model, network: str, code: str) -> None:
    """Make the model's network. Raises LearnerError, ValueError."""
    name = model.facts["model"]["name"]
    if "shape" not in model.facts:
        raise LearnerError(
            "model", "a training script made this model, and only the script knows its network and"
            " its inputs; in Python: gossipd.load(FILE).network(module)",
        )  # fmt: skip
    if is_brought(network):
        model.network(references.load_text(network, code, kind="model"))
        return
    if network:
        model.network(references.load(network, kind="model"))
        return
    if references.is_code_reference(name) or is_brought(name):
        remedy = Remedy(
            f"if you trust {name}, add: --network {name}", page=f"{ASK_OPERATOR} to predict with it"
        )
        raise LearnerError(
            "model", Message("the model's network is made by code of its authors", remedy)
        )
    if name.startswith("torchvision:"):
        imports.torchvision()
    model.network()
