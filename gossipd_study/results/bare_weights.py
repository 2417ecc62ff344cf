"""Completes the facts of a model file with weights only (`BareModel`), for `gossipctl predict`.

Rules kept here:
- the job that trained the model says what the file does not; without it, every assumption is named
  beside the answers;
- the records give the shape of an input, and for a table the order of the columns.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from gossipd import tasks
from gossipd.inputs.bare_weights import WEIGHTS_ONLY, BareModel
from gossipd.inputs.columns import plain
from gossipd.messages import Message
from gossipd_study.results.new_records import are_pictures
from learner.data.disk import archives, arrays
from learner.data.tables.source import opened
from learner.errors import LearnerError
from learner.job.columns import OwnTable
from learner.job.reading import job_from_file
from learner.job.settings import Job

NAME_THE_JOB = "name the file of the job that trained it: --trained-by job.toml"


def complete(
    model: BareModel,
    records: str,
    own: OwnTable,
    *,
    trained_by: str,
    network: str,
    build: Callable[[], None],
) -> list[str]:
    """Complete the model's facts, and `build` its network. Returns notes for the owner.

    The sources are the job's file (`trained_by`, or ''), the function that makes the `network` (or
    ''), and the records. Raises LearnerError, SchemaError, ValueError, OSError."""
    facts = model.facts
    notes = []
    if network:
        facts["model"] = {"name": network, "options": {}}
        facts.setdefault("target", tasks.DEFAULT)
    if trained_by:
        _take_job(model, job_from_file(Path(trained_by)))
    elif "target" in facts:
        predicted = (
            "numbered classes" if tasks.task_named(facts["target"]).has_classes else "a number"
        )
        notes.append(
            f"{WEIGHTS_ONLY}, which are taken for the network {facts['model']['name']} that"
            f" predicts {predicted}. If that is wrong, {NAME_THE_JOB}"
        )
    else:
        raise LearnerError(
            "model",
            f"{WEIGHTS_ONLY}, of no built-in network: {NAME_THE_JOB}. For a training script's"
            " model, in Python: gossipd.load(FILE).network(module)",
        )
    try:
        notes += _take_records(model, records, own)
    except ValueError as error:
        advice = "" if trained_by else f"; {NAME_THE_JOB}"
        raise LearnerError("data", f"{error}{advice}") from None
    _build_with_outputs(model, build)
    return notes


def _take_records(model: BareModel, records: str, own: OwnTable) -> list[str]:
    """Take the shape of an input from the records, and return notes for the owner.

    Raises ValueError if the weights cannot take such records."""
    facts = model.facts
    path = Path(records).expanduser()
    if are_pictures(path):
        if "images" not in facts:
            raise ValueError(f"{WEIGHTS_ONLY}, which do not tell the size of its pictures")
        model.take_shape((3, facts["images"]["size"], facts["images"]["size"]))
    elif path.suffix.lower() == ".npz":
        model.take_shape(_shape_in(path, model.preparation))
    else:
        predicted = {plain(name) for name in facts.setdefault("predicts", [])}
        table = opened(records, own, preparation=model.preparation, in_chunks=True)
        names = [plain(name) for name in table.columns if name not in table.durations]
        facts["inputs"] = [name for name in names if name not in predicted]
        model.take_shape((len(facts["inputs"]),))
        return ["the columns must be those of the training data, in their order"]
    return []


def _take_job(model: BareModel, job: Job) -> None:
    if job.trains_script:
        raise LearnerError(
            "model",
            Message(
                "only the training script knows this model's network and inputs",
                "in Python: gossipd.load(FILE).network(module)",
            ),
        )
    data = job.data
    target = data.options.get("target", [])
    model.facts |= {
        "model": {"name": job.model.name, "options": job.model.options},
        "target": data.target,
        "classes": data.classes,
        "predicts": [target] if isinstance(target, str) else list(target),
        "images": {"size": data.image_size},
    }


def _shape_in(path: Path, preparation: int) -> tuple[int, ...]:
    """The shape of a record in an archive. Raises LearnerError."""
    if (x := archives.read(path).get("x")) is None:
        raise LearnerError("data", f"{path} has no array x")
    if hasattr(x, "read"):
        return tuple(x.prepared_by(preparation).shape[1:])
    return tuple(arrays.inputs(x, str(path), preparation=preparation).shape[1:])


def _build_with_outputs(model: BareModel, build: Callable[[], None]) -> None:
    """Build the network, and find its number of outputs, which a job does not state.

    That number is the length of one of the tensors. Only with the right one do the weights fit."""
    if "outputs" in model.facts:
        build()
        return
    lengths = {len(tensor) for tensor in model.tensors.values() if tensor.ndim and len(tensor)}
    first: Exception | None = None
    for outputs in sorted(lengths):
        model.facts["outputs"] = outputs
        try:
            build()
            return
        except (LearnerError, ValueError) as error:
            first = first or error
    raise first or LearnerError("model", "this file has no weights")
