"""Answers of an exported model for new records, for `gossipctl predict`.

Rules kept here:
- what cannot be read is named, and the other records are answered;
- no code that a model file names is imported, unless the user names it too. Code inside the file
  is not taken from there: `cli.results.model_code` passes on the text that the owner approved.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from functools import partial
from typing import Any

import torch
from torch import Tensor

import gossipd
from gossipd.exports.with_base import ModelWithBase
from gossipd.inputs.bare_weights import BareModel
from gossipd.inputs.value_labels import class_labels
from learner import imports
from learner.errors import LearnerError
from learner.job import references
from learner.job.brought_code import is_brought
from learner.job.columns import OwnTable
from learner.protocol.answers import Answered
from learner.questions import Predict
from learner.results.bare_weights import complete
from learner.results.new_records import PORTION, portions
from learner.results.portion import Portion
from learner.results.right_answers import RightAnswers
from learner.training.device import choose

SMALL_BATCH = 512  # rows in one pass through a built-in network: they fit the processor's cache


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
    most_rows: int | None = None,
    descriptor: int | None = None,
    device: str = "auto",
) -> dict[str, Any]:
    """What the model in `file` says of the `records`: a table, an archive of arrays, a picture or a
    folder of pictures. Without records ('') the `facts` about the model. `own`: what the owner says
    of the table; `keep`: the columns to show beside the answers; `network`: the function that makes
    a network of own code; `code`: the text of its file, for `net.py:function`; `trained_by`: the
    job's file, for a model with weights only; `threshold`, `event`: see `Model.decide`; `base`: the
    folder of the model's base; `site`: see `Model.assume_site`.

    Of more records than `most_rows`, the answer has the first, their `count`, and the `first_right`
    answer. The open file `descriptor` gets all (`Answered.line`). Raises LearnerError, SchemaError,
    ValueError, OSError."""
    model = gossipd.load(file, base=base, download=False)
    if not records:
        return {"facts": model.facts}
    model.assume_site(site)
    notes = _assumed_site(model)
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
    run = _failures_of(network)(_runner(model, network, choose(device)))
    known = RightAnswers(scoring, is_exact=most_rows is None)
    decides = scoring.task.has_classes or threshold is not None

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

    with closing(portions(model, records, OwnTable(**own), keep, notes)) as read:
        found = _rows(map(for_portion, read), most_rows, descriptor)
    if not found["rows"]:
        raise LearnerError("data", f"{records}: no record can be read. {'; '.join(notes)}")
    columns = model.facts.get("columns") or {}
    return {
        "target": scoring.task.name,
        **found,
        "notes": notes + known.notes(),
        "figures": known.figures(),
        "metrics": known.metrics(),
        "event": scoring.event_name,
        "threshold": threshold,
        "units": {name: column.get("unit", "") for name, column in columns.items()},
        **({"labels": labels} if (labels := class_labels(columns)) else {}),
        **({"site": model.site or None} if model.sites else {}),
    }


def _runner(
    model: gossipd.Model, own_network: str, device: torch.device
) -> Callable[[Tensor], Tensor]:
    """Move the model to the `device`. Returns what gives the outputs float32 [n, k] for
    inputs [n, …], both on the CPU."""
    network = model.network().to(device)
    if isinstance(model, ModelWithBase):
        model.encoder.body.to(device)
    is_small = not (own_network or isinstance(model, ModelWithBase))

    @torch.no_grad()
    def run(x: Tensor) -> Tensor:
        batches = torch.split(x, SMALL_BATCH if is_small else PORTION)
        outputs = torch.cat([network(one.to(device)).float() for one in batches])
        if len(outputs) != len(x):
            raise ValueError(f"the network gives {len(outputs)} answers for {len(x)} records")
        return outputs.cpu()

    return run


def _rows(answers: Iterable[Answered], most: int | None, descriptor: int | None) -> dict[str, Any]:
    """The part of `answered` that is about single records. Raises LearnerError."""
    rows, count, right = list[dict[str, Any]](), 0, None
    for some in answers:
        rows += some.rows(None if most is None else most - len(rows))
        count, right = count + len(some.record), right or next(filter(None, some.right), None)
        if descriptor is not None:
            try:
                with open(descriptor, "wb", closefd=False) as file:
                    file.write(some.line())
            except OSError as error:
                raise LearnerError("disk", f"the answers were not written: {error}") from None
    return {"rows": rows, **({"count": count, "first_right": right} if count > len(rows) else {})}


def _assumed_site(model: gossipd.Model) -> list[str]:
    if "baseline" in model.facts and (own := model.facts.get("figures_at")):
        return [f"{own} exported the model; for records of another site, use that site's export"]
    if model.site:
        return [f"the answers assume the base rate of {model.site}"]
    if not model.sites:
        return []
    return [
        "the answers assume a new site, with a typical base rate; for records of"
        f" {', '.join(model.sites)}, add --site NAME"
    ]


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
        raise LearnerError(
            "model", f"the model's network is made by code of its authors; if you trust {name},"
            f" add: --network {name}",
        )  # fmt: skip
    if name.startswith("torchvision:"):
        imports.torchvision()
    model.network()
