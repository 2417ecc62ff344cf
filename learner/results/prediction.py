"""Answers of an exported model for new records, for `gossipctl predict`.

Rules kept here:
- what cannot be read is named, and the other records are answered;
- no code that a model file names is imported, unless the user names it too. Code inside the file
  is not taken from there: `cli.results.model_code` passes on the text that the owner approved.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any

import torch
from torch import Tensor

import gossipd
from gossipd.inputs.bare_weights import BareModel
from gossipd.inputs.value_labels import class_labels
from gossipd.tasks.scoring import Predictions, Scoring
from learner import imports
from learner.errors import LearnerError
from learner.job import references
from learner.job.brought_code import is_brought
from learner.job.columns import OwnTable
from learner.questions import Predict
from learner.results.bare_weights import complete
from learner.results.new_records import portions


def answer(question: Predict) -> dict[str, Any]:
    """`answered` for the command line. Raises LearnerError, OSError."""
    try:
        return answered(**vars(question))
    except ValueError as error:  # `gossipd.load` and its models raise these
        raise LearnerError("model", str(error)) from None


def answered(
    file: str,
    records: str,
    own: Mapping[str, Any],
    keep: Sequence[str] = (),
    network: str = "",
    code: str = "",
    trained_by: str = "",
    threshold: float | None = None,
    event: str = "",
    base: str = "",
    site: str = "",
) -> dict[str, Any]:
    """What the model in `file` says of the `records`: a table, an archive of arrays, a picture or a
    folder of pictures. Without records ('') the `facts` about the model. `own`: what the owner says
    of the table; `keep`: the columns to show beside the answers; `network`: the function that makes
    a network of own code; `code`: the text of its file, for `net.py:function`; `trained_by`: the
    job's file, for a model with weights only; `threshold`, `event`: see `Model.decide`; `base`: the
    folder of the model's base; `site`: see `Model.assume_site`. Raises LearnerError, SchemaError,
    ValueError, OSError."""
    model = gossipd.load(file, base=base, download=False)
    if not records:
        return {"facts": model.facts}
    model.assume_site(site)
    notes = [_assumed_site(model)] if model.sites else []
    build = _failures_of(network)(partial(_build, model, network, code))
    if isinstance(model, BareModel):
        notes += complete(
            model, records, OwnTable(**own), trained_by=trained_by, network=network, build=build
        )
    else:
        build()
        notes += ["--trained-by is not needed for this file, and was not read"] * bool(trained_by)
    if (matching := own.get("matching")) and not matching.get("names"):
        changed = ", ".join(sorted({name for part in matching.values() for name in part}))
        notes.append(
            f"{changed}: read by your matching for this job; if this table is written as the job"
            " says, use --config with an empty file"
        )
    scoring = model.scoring(threshold=threshold, event=event)
    task = scoring.task
    rows: list[dict[str, Any]] = []
    outputs = []
    for portion in portions(model, records, OwnTable(**own), keep, notes):
        with torch.no_grad(), _failures_of(network):
            outputs.append(model.network()(portion.x).float())
            found = model.answers(outputs[-1])
        for name, values, right, kept in zip(
            portion.names, found, portion.right, portion.kept, strict=True
        ):
            answer = (
                task.decision(values) if threshold is None else task.decision_at(values, scoring)
            )
            rows.append(
                {"record": name, "kept": kept, "answer": answer, "values": values, "right": right}
            )
    if not rows:
        raise LearnerError("data", f"{records}: no record can be read. {'; '.join(notes)}")
    columns = model.facts.get("columns") or {}
    return {
        "target": task.name,
        "rows": rows,
        "notes": notes,
        "figures": _figures(scoring, rows),
        "metrics": _metrics(scoring, rows, torch.cat(outputs)),
        "event": scoring.event_name,
        "threshold": threshold,
        "units": {name: column.get("unit", "") for name, column in columns.items()},
        **({"labels": labels} if (labels := class_labels(columns)) else {}),
        **({"site": model.site or None} if model.sites else {}),
    }


def _assumed_site(model: gossipd.Model) -> str:
    if model.site:
        return f"the answers assume the base rate of {model.site}"
    return (
        "the answers assume a new site, with a typical base rate; for records of"
        f" {', '.join(model.sites)}, add --site NAME"
    )


@contextmanager
def _failures_of(network: str) -> Iterator[None]:
    """Raises what goes wrong in a network of own code as LearnerError."""
    try:
        yield
    except Exception as error:
        if not network or isinstance(error, LearnerError):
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
        raise LearnerError(
            "model", f"the model's network is made by code of its authors; if you trust {name},"
            f" add: --network {name}",
        )  # fmt: skip
    if name.startswith("torchvision:"):
        imports.torchvision()
    model.network()


def _figures(scoring: Scoring, rows: Sequence[Mapping[str, Any]]) -> list[dict[str, Any]]:
    """How good the answers are, on the records whose right answers are known."""
    known = [row for row in rows if row["right"] is not None]
    if not known:
        return []
    answers, truths = ([row[key] for row in known] for key in ("values", "right"))
    found = scoring.task.agreement(answers, truths, scoring)
    return [{**figure, "records": len(known)} for figure in found]


def _metrics(
    scoring: Scoring, rows: Sequence[Mapping[str, Any]], outputs: Tensor
) -> dict[str, dict[str, float]]:
    """Each metric of the `model` and of the `constant` answer on the same records. A model's file
    does not tell its training targets, so the constant answer is the best one for these records."""
    known = [place for place, row in enumerate(rows) if row["right"] is not None]
    if len(known) < 2:
        return {}
    answers, truths = ([rows[place][key] for place in known] for key in ("values", "right"))
    if (compared := scoring.task.compared(outputs[known], answers, truths)) is None:
        return {}
    seen = Predictions(*compared)
    model, constant = scoring.figures(seen), scoring.figures(scoring.constant(seen, seen.y))
    names = sorted(model, key=lambda name: name != scoring.task.main_figure(seen.width))
    return {
        name: {"model": model[name], "constant": constant[name]}
        for name in names
        if name != "loss" and name in constant
    }
