"""The control API's methods with which an owner uses a model, and sees an answer's picture.

Rules kept here:
- they need no network and no approval, and keep no state: each call names the model and all
  settings;
- a client names files only by the ids of uploads, and no code of a model's file is run;
- other data directories are read only for a caller that may see all of this user's studies.
"""

from __future__ import annotations

import secrets
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import asdict
from pathlib import Path
from typing import Annotated, Any, cast

import msgspec
import trio

from daemon.control.access import HAS_HOME, NotAdmitted
from daemon.control.declaring import Audit, method
from daemon.control.errors import Code
from daemon.job.local_job import LocalJob
from daemon.job.processes.programs import ask
from daemon.node import Node
from gossipd.api.model_use import (
    AnswerPicture,
    DescribedModel,
    MatchedRecords,
    PageValidation,
    RecordAnswer,
    RecordSettings,
)
from gossipd.api.parameters import RunName
from gossipd.system.private import make_private_folder
from gossipd_study.api.results import results
from gossipd_study.api.steps.data import source_for, without_upload_paths
from gossipd_study.api.steps.working import errors_at, look, wrong
from gossipd_study.application import steps_of
from gossipd_study.home.directories import data_directories
from gossipd_study.model_origin import provenance_of
from gossipd_study.model_questions import (
    DescribeModel,
    MatchRecords,
    PredictRecord,
    UsedModel,
    Validate,
)
from gossipd_study.page.downloads import Downloads
from gossipd_study.page.drawing import DrawAnswer, DrawValidation
from gossipd_study.page.steps.state import Chosen
from gossipd_study.page.steps.uploads import without_paths
from learner.job.columns import OwnTable, check_own
from learner.job.data_sources import path_of
from learner.programs import ProgramFailed
from learner.schema import SchemaError

ModelUpload = Annotated[str, "the id of an uploaded model; without it, the model of the `run`"]
Site = Annotated[str, "the site whose base rate to assume; without it, a new one"]
Settings = Annotated[RecordSettings | None, "the owner's corrections of the proposed matching"]


@method(
    "job.picture",
    read_only=True,
    errors=[Code.UNKNOWN_RUN],
    audit=Audit(has_results=lambda reply: reply["html"]),
)
async def picture(job: LocalJob, /, run: RunName = "") -> AnswerPicture:
    """Draw a study's survival curves, ROC curve and forest plot, as its report does."""
    answer = await results(job, run)
    if answer["records"] is None:
        return {"html": ""}
    with errors_at(""):
        return {"html": await ask(DrawAnswer(dict(answer)))}


@method("model.describe", on_page=True, audit=Audit(shows=("model", "run")))
async def describe(
    node: Node, job: LocalJob, /, model: ModelUpload = "", run: RunName = ""
) -> DescribedModel:
    """Say who has signed a model, what it predicts, and from which columns."""
    async with _model_file(node, job, model, run) as file:
        try:
            inputs = await look(DescribeModel(str(file)))
        except ProgramFailed:
            await _discard(node, model)  # it may be a table of patients
            raise
        provenance = await trio.to_thread.run_sync(provenance_of, file)
        await trio.to_thread.run_sync(steps_of(node).delete_unused, set[str]())  # of earlier visits
    return {**inputs, "origin": provenance.origin}


@method("model.predict", on_page=True, audit=Audit(shows=("upload", "model", "run", "site")))
async def predict(
    node: Node,
    job: LocalJob,
    /,
    record: Annotated[dict[str, str] | None, "its cells, by the model's columns"] = None,
    upload: Annotated[str, "or the id of an uploaded picture, which is then deleted"] = "",
    model: ModelUpload = "",
    run: RunName = "",
    site: Site = "",
) -> RecordAnswer:
    """Let a model answer for one record, in words. The record is not stored."""
    cells = _checked("record", record, dict[str, str])
    async with _model_file(node, job, model, run) as file:
        path = str(steps_of(node).uploads.path(upload)) if upload else ""
        try:
            return await look(PredictRecord(_used(node, file, site), cells, path))
        finally:
            await _discard(node, upload)


@method("model.match", on_page=True, audit=Audit(shows=("upload", "model", "run")))
async def match(
    node: Node,
    job: LocalJob,
    /,
    upload: Annotated[str, "the id of an uploaded table or folder of pictures"],
    settings: Settings = None,
    model: ModelUpload = "",
    run: RunName = "",
) -> MatchedRecords:
    """Propose how records with outcomes match a model's columns or classes."""
    record_settings = _checked("settings", settings, RecordSettings)
    async with _model_file(node, job, model, run) as file:
        source = source_for(node, Chosen(upload, record_settings.get("sheet", "")))
        shown = await look(
            MatchRecords(str(file), source.partition(":")[2], _own_table(record_settings))
        )
    preview = shown.file | {"name": Path(path_of(source)).name}
    return cast(
        "MatchedRecords", {"file": preview, "match": without_upload_paths(shown.match or {})}
    )


@method("model.validate", on_page=True, audit=Audit(shows=("upload", "model", "run", "site")))
async def validate(
    node: Node,
    job: LocalJob,
    /,
    upload: Annotated[str, "as in model.match; it is deleted after the validation"],
    settings: Settings = None,
    model: ModelUpload = "",
    run: RunName = "",
    site: Site = "",
) -> PageValidation:
    """Judge a model on all records with an outcome: intervals, ROC and calibration."""
    record_settings = _checked("settings", settings, RecordSettings)
    async with _model_file(node, job, model, run) as file:
        source = source_for(node, Chosen(upload, record_settings.get("sheet", "")))
        inputs = await look(DescribeModel(str(file)))
        provenance = await trio.to_thread.run_sync(provenance_of, file)
        data_dirs = [node.config.data_dir]
        if HAS_HOME.get():
            data_dirs = await trio.to_thread.run_sync(data_directories, *data_dirs)
        folders = await trio.to_thread.run_sync(provenance.run_folders, inputs["run"], data_dirs)
        question = Validate(
            _used(node, file, site),
            source.partition(":")[2],
            _own_table(record_settings),
            folders,
            dismissed=record_settings.get("dismissed", []),
            on_page=True,
            device=node.config.learner.device,
        )
        validation = await look(question)
        validation["warnings"][:0] = provenance.origin["warnings"]
        validation["notes"] = [without_paths(note) for note in validation["notes"]]
        about = f"“{inputs['title']}” on {Path(path_of(source)).name}"
        html = await ask(DrawValidation(validation, provenance.origin, about))
        await _discard(node, upload)
    return {**validation, "html": html}


@asynccontextmanager
async def _model_file(node: Node, job: LocalJob, model: str, run: str) -> AsyncIterator[Path]:
    """Yield the uploaded model, or a temporary export of a run. Raises RpcError, as `errors_at`."""
    uploads = steps_of(node).uploads
    with errors_at(""):
        if model:
            yield uploads.path(model)
            return
        export = secrets.token_hex(16)  # as an upload, so that a start deletes what a crash left
        make_private_folder(uploads.folder)
        folder = uploads.folder / export
        folder.mkdir()
        try:
            downloads = Downloads(node.config.data_dir, node.config.control_socket)
            file, _ = await downloads.make("model", {"job": job.id, "run": run}, folder)
            yield file
        except NotAdmitted as refusal:
            raise wrong("", str(refusal).strip()) from None
        finally:
            await _discard(node, export)


async def _discard(node: Node, upload: str) -> None:
    """Delete an upload, unless a study uses it."""
    if upload and upload not in steps_of(node).needed_uploads():
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(steps_of(node).uploads.remove, upload)


def _used(node: Node, file: Path, site: str) -> UsedModel:
    return UsedModel(str(file), site, data_dir=str(node.config.data_dir))


def _checked(name: str, argument: Mapping[str, Any] | None, kind: Any) -> dict[str, Any]:
    """Check a parameter's keys and values against its type. Raises RpcError."""
    try:
        checked: dict[str, Any] = msgspec.convert(argument or {}, kind)
    except msgspec.ValidationError as error:
        raise wrong(name, f"{name}: {error}") from None
    if unknown := sorted((argument or {}).keys() - checked.keys()):
        raise wrong(name, f"{name} has no key {unknown[0]!r:.60}")
    return checked


def _own_table(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings that belong to `OwnTable`. Raises SchemaError."""
    own = {key: value for key, value in settings.items() if key not in ("sheet", "dismissed")}
    if problems := check_own(asdict(OwnTable(**own)), "settings"):
        raise SchemaError(problems)
    return own
