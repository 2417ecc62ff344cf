"""Exports or evaluates the model of a stored run, in a child process without a running learner.

A checkpoint's *meaning* is the metadata that describe the model's inputs and outputs
(`learner.session.files`).

Rules kept here:
- the newest intact checkpoint counts, and nothing in the run's folder changes;
- an export needs no data, only the model's code. Checkpoints of earlier releases store no meaning,
  so for them the data are loaded.
"""

from __future__ import annotations

import dataclasses
import time
from pathlib import Path
from typing import Any

from torch import nn

from gossipd.inputs.preparation import AS_STORED
from gossipd.inputs.site_intercepts import at_site
from gossipd.messages import Message
from gossipd.script.runs.credentials import without_credentials
from learner.data import dataset as data
from learner.data.dataset import Dataset
from learner.errors import LearnerError
from learner.job.columns import OwnTable
from learner.job.reading import MAX_WHOLE_JOB_BYTES, job_from_json
from learner.job.settings import AS_RELEASED, Job
from learner.metadata.checkpoint_metadata import FREEZING
from learner.metadata.model_figures import LAST
from learner.model import checkpoint, model_file, networks
from learner.model.checkpoint import Checkpoint
from learner.model.origin import origin
from learner.questions import SavedModel
from learner.script.shared_model import NamedTensors, stored_layout
from learner.session.figures import figures_of, last_chosen_on, why_not_chosen
from learner.session.files import meaning_of
from learner.training.evaluation import evaluate, scored, scoring_of
from learner.training.objective import Objective


def answer(question: SavedModel) -> dict[str, Any]:
    """Raises LearnerError, or SchemaError for a job that this version cannot read."""
    job = job_from_json(question.job, source="the run's job", limit=MAX_WHOLE_JOB_BYTES)
    folder = Path(question.folder)
    saved, warnings = checkpoint.load_newest(folder)
    if saved is None:
        reason = f": {warnings[0]}" if warnings else ""
        raise LearnerError("checkpoint", f"{folder} has no checkpoint that can be read{reason}")
    if job.trains_script and not question.export:
        raise LearnerError(
            "script", "only its training script can evaluate this model: export it with gossipctl"
            " model export FILE RUN, and load the file there",
        )  # fmt: skip
    if question.unknown_preparation:
        _check_preparation(job, question)
    if question.export:
        return _export(job, saved, question)
    return _evaluate(job, saved, question)


def _export(job: Job, saved: Checkpoint, question: SavedModel) -> dict[str, Any]:
    folder = Path(question.folder)
    if job.trains_script:
        meaning = saved.meaning
        module = _script_model(folder, saved)
    else:
        meaning = _stored_meaning(job, saved) or _meaning_from_data(job, saved, question)
        module = _model(job, saved, meaning, question.bases)
    # An export does not need the key FREEZING, which only `_model` reads.
    meaning = {key: value for key, value in meaning.items() if key != FREEZING}
    if "job" in meaning:  # the release that wrote the checkpoint may have hidden less
        meaning["job"] = without_credentials(meaning["job"])
    columns = {"columns": job.data.columns} if job.data.columns else {}
    # "which" tells a run's last model from its best one, and earlier releases did not record it.
    # Add it if the meaning names its run or is empty. A newest checkpoint has the last model.
    if "run" in meaning or not meaning:
        meaning = meaning | {"which": LAST}
    size = checkpoint.export(Path(question.export), module, {**meaning, **columns})
    return {"path": question.export, "size_bytes": size}


def _evaluate(job: Job, saved: Checkpoint, question: SavedModel) -> dict[str, Any]:
    """Evaluate the checkpoint's model on this peer's held-out records."""
    dataset = _data(job, question)
    module = _model(job, saved, meaning_of(job, dataset), question.bases)
    # If the model has an intercept for each site, use that of the site that wrote the checkpoint.
    at_site(module, saved.meaning.get("figures_at", ""))
    if not len(dataset.y_test):
        raise LearnerError("data", "there are no held-out records to evaluate the model on")
    objective = Objective.of(job)
    began = time.perf_counter()
    evaluation = evaluate(module, dataset.x_test, dataset.y_test, objective=objective, keeps=True)
    evaluation = scored(evaluation, scoring_of(job, dataset), dataset)
    # With early stopping, even the last model was chosen by metrics. This says on which records.
    chosen_on = last_chosen_on(evaluation, job.training)
    return {
        "round": saved.metadata.round,
        "accuracy": evaluation.accuracy,
        "test_loss": evaluation.loss,
        "samples": evaluation.samples,
        "seconds": time.perf_counter() - began,
        "figures": evaluation.figures,
        "scores": evaluation.scores and dataclasses.asdict(evaluation.scores),
        "last": figures_of(evaluation, saved.metadata.round, chosen_on, is_script=False),
        # Why the metric `best_by` cannot choose a best model; '' if it can.
        "not_chosen": why_not_chosen(evaluation, job.training.best_by),
        "fingerprint": dataset.fingerprint,
    }


def _check_preparation(job: Job, question: SavedModel) -> None:
    """For a run whose version of the preparation is unknown: raise LearnerError if the version
    matters for these data. If the data cannot be loaded, the checkpoint's meaning is trusted.
    """
    try:
        depends = _data(job, question).depends_on_preparation
    except LearnerError:
        return
    if depends:
        raise LearnerError("job", question.unknown_preparation)


def _stored_meaning(job: Job, saved: Checkpoint) -> dict[str, Any]:
    """Return the checkpoint's meaning. If the job uses the first version of the preparation,
    AS_STORED, correct the meaning: one release wrongly wrote its own, newer version there.
    """
    if saved.meaning and job.data.preparation == AS_STORED:
        return saved.meaning | {"preparation": AS_STORED, "have_pixels": False}
    return saved.meaning


def _meaning_from_data(job: Job, saved: Checkpoint, question: SavedModel) -> dict[str, Any]:
    return meaning_of(job, _data(job, question)) | origin(
        job,
        run=Path(question.folder).name,
        round=saved.metadata.round,
        trained=saved.metadata.trained,
        figures={},
    )


def _data(job: Job, question: SavedModel) -> Dataset:
    own = OwnTable(**question.own)
    run = Path(question.folder)
    return data.load_job(
        job, question.source, question.data_dir, own, run, bases_dir=question.bases
    )


def _model(job: Job, saved: Checkpoint, meaning: dict[str, Any], bases_dir: str) -> nn.Module:
    """The module with the checkpoint's weights. Raises LearnerError."""
    shape = tuple(meaning.get("shape", ()))
    outputs = meaning.get("outputs", 0)
    # FREEZING is the version of the rule that chose the frozen layers. AS_RELEASED is the first.
    job = job.frozen_by(saved.meaning.get(FREEZING, AS_RELEASED))
    model = networks.build(
        job.model, shape, outputs, job.seed, columns=job.data.columns, bases_dir=bases_dir
    )
    layout = networks.layout_of(model, job.model, shape)
    if layout.digest != saved.metadata.layout:
        raise LearnerError(
            "checkpoint",
            Message(
                "the checkpoint is of another model than the job's code and this peer's data make",
                "put back those with which the run was trained",
            ),
        )
    # "x" is the flat vector, [1, d].
    layout.assign(model, saved.tensors["x"][0])
    layout.put_kept(model, model_file.kept_in(saved.tensors, model, layout))
    return model


def _script_model(folder: Path, saved: Checkpoint) -> nn.Module:
    """The tensors of a training script under its own names. Raises LearnerError."""
    if (layout := stored_layout(folder)) is None or layout.dimension != saved.tensors["x"].shape[1]:
        raise LearnerError("checkpoint", f"{folder} does not have the layout of the script's model")
    return NamedTensors(layout, saved.tensors["x"][0])
