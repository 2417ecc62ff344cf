"""The control API's methods that evaluate, export, gather and import models.

They work on the model that is being trained, and on the checkpoints of earlier runs. Besides its
last model, a run can keep its best model, and its *last complete* model: the last one that all
participants have trained.

A `run` as a string is a run's id, and `job.run` is that of the current one. A `Run` is the object
that drives the running learner.
"""

from __future__ import annotations

import contextlib
import json
import re
import secrets
import shutil
import stat
import time
from collections.abc import AsyncIterator, Iterator
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, cast

import trio

from daemon.control.declaring import Audit, WithoutDaemon, method
from daemon.control.errors import Code, RpcError
from daemon.job.life import State
from daemon.job.local_job import LocalJob, NotTraining
from daemon.job.monitors.best_model import FILE as BEST_FILE
from daemon.job.posting.posted_job import is_run_name
from daemon.job.processes.learner_process import LearnerDied, LearnerFailed
from daemon.job.processes.reach import reach_of
from daemon.job.provenance.sealing import seal
from daemon.job.provenance.statements import Provenance
from daemon.job.scripts.last_complete import FILE as LAST_COMPLETE_FILE
from daemon.job.training.checkpoint_folders import SavedRun, checkpoint_dir
from daemon.results.contributions import provenance_for_export
from daemon.results.final_checkpoints import make_final
from daemon.results.personal_export import add_personal, stored_file
from daemon.results.stored_runs import StoredRuns
from gossipd.api.models import (
    ExportedFolder,
    ExportedModel,
    GatheredModels,
    ImportedModel,
    ModelEvaluation,
)
from gossipd.api.parameters import RunName, WantsBest, WantsLastComplete, WantsPersonal
from gossipd.messages import Message, Remedy
from gossipd.quantities import progress_in_words
from gossipd.system.files import (
    STAGING_FOLDER_MODE,
    is_disk_full,
    remove,
    remove_tree,
    replace,
    sync_file,
    sync_folder,
)
from learner.metadata.checkpoint_metadata import RECORDS, SPLIT
from learner.metadata.model_figures import BEST, LAST, about_export
from learner.protocol.messages import (
    Evaluate,
    Evaluated,
    Snapshot,
    SnapshotTaken,
)  # fmt: skip
from learner.sandbox.confinement import not_prevented
from overlay.identity.ids import short

if TYPE_CHECKING:
    from daemon.job.training.run import Run
    from learner.job.settings import Job

# The longest wait for a learner that is starting. It is shorter than a client's timeout.
LEARNER_START_S = 20.0
NEXT_ROUND_S = 60.0  # the longest wait for this peer's next round, in `model.gather`
NO_PERSONAL = (
    "this peer has stored no personal tensors of that model. A script with `personal` stores those"
    " of the last model, and with `best` those of the best one. Export it without them"
)
INTERRUPTED = (
    "nothing was written, because the learner has ended during the export ({}); export the model"
    " again"
)
NO_LAST_COMPLETE = (
    "this run has kept no such model: it needs an owner that has trained, has stopped, and has not"
    " come back for good. gossipctl job runs names the runs that have one"
)


@method(
    "model.evaluate",
    read_only=True,
    errors=[Code.LEARNER_FAILED, Code.NETWORK_REFUSED, Code.NOT_TRAINING, Code.UNKNOWN_RUN],
    audit=Audit(has_results=bool),
    without_daemon=WithoutDaemon.EVALUATES,
)
async def evaluate(job: LocalJob, /, run: RunName = "") -> ModelEvaluation:
    """Evaluate the current model, or that of a run, on this peer's held-out data.

    While no learner runs, the newest checkpoint is evaluated."""
    if (saved := await _saved_run_to_read(job, run)) is not None:
        return await StoredRuns(job).evaluate(saved)
    reply: Evaluated = await _ask(job, Evaluate(), Evaluated)
    # Leave out `counted`, a number of records that only decides which figures are shared with other
    # peers. Beside `records`, it would look like a second size of the data.
    evaluation = asdict(reply)
    del evaluation["counted"]
    return cast("ModelEvaluation", evaluation)


@method(
    "model.export",
    errors=[Code.BAD_PATH, Code.LEARNER_FAILED, Code.NOT_TRAINING, Code.UNKNOWN_RUN],
    audit=Audit(
        shows=("path", "best", "run", "last_complete", "personal"), is_possible_on_full_disk=True
    ),
    without_daemon=WithoutDaemon.EXPORTS,
)
async def export(
    job: LocalJob,
    /,
    path: Annotated[str, "the absolute path of the file, in a folder that exists"],
    best: WantsBest = False,
    run: RunName = "",
    last_complete: WantsLastComplete = False,
    personal: WantsPersonal = False,
) -> ExportedModel:
    """Write a model as safetensors to an absolute path on the daemon's machine.

    The file has the run's provenance and this member's signature, for `gossipctl verify`."""
    target = _absolute(path)
    if not await trio.Path(target.parent).is_dir():
        message = f"{path!r} must be an absolute path in a folder that exists"
        raise RpcError(Code.BAD_PATH, message)
    run = run or job.run
    with job.local.exports.holding():
        stored = await _personal_file(job, run, best, last_complete) if personal else None
        async with _whole_export(target) as file:
            if last_complete:
                if not await _export_kept(job, file, run, LAST_COMPLETE_FILE):
                    raise RpcError(Code.UNKNOWN_RUN, NO_LAST_COMPLETE)
            elif not (best and await _export_kept(job, file, run, BEST_FILE)):
                await _export_last(job, file, run)
            if stored is not None:
                await _add_personal(file, stored)
            provenance = await provenance_for_export(job, run)
            with _file_errors():
                size_bytes = await _seal(job, file, provenance)
    exported: ExportedModel = {"path": str(target), "size_bytes": size_bytes}
    if not best or last_complete:
        return exported
    # If the run has no best model, the last one was written. So say which model the file has, and
    # why.
    reason = job.local.progress.results.not_chosen if run == job.run else ""
    notes = await trio.to_thread.run_sync(
        lambda: about_export(target, wanted=BEST, not_chosen=reason)
    )
    return {**exported, **notes}


@method(
    "model.export_folder",
    errors=[Code.BAD_PATH, Code.LEARNER_FAILED, Code.NOT_TRAINING, Code.UNKNOWN_RUN],
    audit=Audit(shows=("folder", "best", "run", "last_complete"), is_possible_on_full_disk=True),
    without_daemon=WithoutDaemon.EXPORTS,
)
async def export_folder(
    job: LocalJob,
    /,
    folder: Annotated[str, "the absolute path of an empty folder on the daemon's machine"],
    best: WantsBest = False,
    run: RunName = "",
    last_complete: WantsLastComplete = False,
) -> ExportedFolder:
    """Write a script's model of transformers or PEFT as `from_pretrained` loads it."""
    target = _absolute(folder)
    with _file_errors():
        if not await trio.Path(target).is_dir() or [*await trio.Path(target).iterdir()]:
            raise RpcError(Code.BAD_PATH, f"{folder!r} must be an empty folder that exists")
    file = target / ".model.part"
    run = run or job.run
    try:
        with job.local.exports.holding():
            exported = await export(job, str(file), best, run, last_complete)
            if not best:  # with `best`, `export` has added its notes already
                notes = await trio.to_thread.run_sync(lambda: about_export(file, wanted=LAST))
                exported = {**exported, **notes}
            files = await StoredRuns(job).as_folder(run, file, target)
    finally:
        remove(file)
    size = sum([(await trio.Path(target / name).stat()).st_size for name in files])
    return {**exported, "path": folder, "size_bytes": size, "files": files}


@contextlib.asynccontextmanager
async def _whole_export(target: Path) -> AsyncIterator[Path]:
    """Yield the path of a file that replaces `target` if the block succeeds. Raises RpcError.

    That file is in a new folder, which is deleted with all that a killed learner has left there.
    """
    folder = target.parent / f".gossipd-{secrets.token_hex(4)}"
    file = folder / target.name
    with _file_errors():
        # The file gets its mode only at the end, so others must not reach it before.
        await trio.Path(folder).mkdir(mode=STAGING_FOLDER_MODE)
    try:
        yield file
        with _file_errors():
            await trio.to_thread.run_sync(_put_in_place, file, target)
    except RpcError as error:
        if error.data.get("cause") == "died":
            raise RpcError(error.code, INTERRUPTED.format(error), cause="died") from None
        error.args = (str(error).replace(str(file), str(target)),)
        raise
    finally:
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(lambda: remove_tree(folder, ignore_errors=True))


def _put_in_place(file: Path, target: Path) -> None:
    """Rename `file` to `target`, so that a power cut leaves one of the two whole. It takes the mode
    of a regular file that it replaces. Raises OSError."""
    with file.open("r+b") as opened:
        with contextlib.suppress(FileNotFoundError):
            mode = target.lstat().st_mode
            # Compare first, because a file system without modes may refuse any `chmod`.
            if stat.S_ISREG(mode) and mode != file.stat().st_mode:
                file.chmod(mode & 0o777)
        sync_file(opened.fileno())
    replace(file, target)
    with contextlib.suppress(OSError):  # the export has its name, so it has not failed
        sync_folder(target.parent)


async def _seal(job: LocalJob, file: Path, provenance: Provenance) -> int:
    """Sign an export, and show the progress of a large one. Returns its size. Raises OSError."""
    shown = ""
    token = trio.lowlevel.current_trio_token()
    with job.local.status.remarking() as remark:

        def show(done_bytes: int, size_bytes: int) -> None:
            nonlocal shown
            if (progress := progress_in_words(done_bytes, size_bytes)) != shown:
                shown = progress
                token.run_sync_soon(remark, f"signing the exported model{progress}")

        return await trio.to_thread.run_sync(seal, file, provenance, job.local.overlay.signer, show)


async def _personal_file(job: LocalJob, run: str, best: bool, last_complete: bool) -> Path:
    """Find the personal tensors of the wanted model. Raises RpcError (unknown_run)."""
    if run != job.run:
        await StoredRuns(job).named(run)  # raises for an unknown run
    folder = checkpoint_dir(job.config.data_dir, run)
    stored = await trio.to_thread.run_sync(lambda: stored_file(folder, best=best))
    if stored is None or last_complete:
        raise RpcError(Code.UNKNOWN_RUN, NO_PERSONAL)
    return stored


async def _add_personal(target: Path, stored: Path) -> None:
    try:
        with _file_errors():
            await trio.to_thread.run_sync(add_personal, target, stored)
    except ValueError as error:
        message = f"the personal tensors in {stored} cannot be exported: {error}"
        raise RpcError(Code.STORE_FAILED, message, kind="store_failed") from None


async def _export_last(job: LocalJob, target: Path, run: str) -> None:
    """Export a run's last model, from the running learner or else from the run's checkpoint."""
    progress = job.local.progress
    # A finished learner that is still loaded (`is_ready`) has the final model. Otherwise, if the
    # run has ended, `make_final` makes sure that its checkpoint has the final model, or raises.
    learner_has_final_model = run == job.run and progress.is_ready and progress.state.is_finished
    if not learner_has_final_model:
        await make_final(job, run)
    if (saved := await _saved_run_to_read(job, run)) is not None:
        with _file_errors():
            await StoredRuns(job).export(saved, target)
        return
    # There is no tally until a learner has loaded the current run. If the job is also off, stopped
    # or failed (`is_halted`), none will, so point the owner to the earlier runs.
    was_never_loaded = job.local.contribution.tally is None
    is_halted = progress.state.is_halted
    has_best = await trio.Path(checkpoint_dir(job.config.data_dir, run) / BEST_FILE).is_file()
    if was_never_loaded and is_halted and not has_best:
        await _refuse_if_other_runs(job, run)
    with _learner_errors(), _file_errors():
        try:
            current = await _current_run(job)
        except NotTraining as error:
            if run and is_halted:
                raise _without_checkpoint(Message.of(error), has_best=has_best) from None
            raise
        await current.export_model(target)


def _without_checkpoint(halt: Message, *, has_best: bool) -> RpcError:
    """Build the error for a run that has neither a learner nor a checkpoint. `halt` says why it has
    no learner.
    """
    finding = (
        "this site has no checkpoint of the run's last model: it has not trained yet, the disk was"
        " full, or the checkpoint was deleted"
    )
    remedies = [Remedy("export it at a partner", page="download it at another site")]
    if has_best:
        remedies.append(
            Remedy("its best model is here: gossipctl model export --best FILE", page="")
        )
    message = Message(
        f"{halt.text}; {finding}", *halt.remedies, *remedies, page=f"{halt.page}; {finding}"
    )
    return RpcError(Code.NOT_TRAINING, message)


async def _refuse_if_other_runs(job: LocalJob, run: str) -> None:
    """Raise an RpcError that names the runs with a checkpoint, if there are any."""
    other_runs = [saved.run for saved in await StoredRuns(job).all() if saved.newest is not None]
    if other_runs:
        remedy = Remedy(
            f"Name one of its runs ({', '.join(other_runs)}): gossipctl model export FILE RUN",
            page="Wait until it has trained",
        )
        message = Message(f"this site has no model of the current run {run}.", remedy)
        raise RpcError(Code.NOT_TRAINING, message)


async def _saved_run_to_read(job: LocalJob, run: str) -> SavedRun | None:
    """Return the saved run whose checkpoint has the wanted model. Return None if the learner is to
    be asked instead. Raises RpcError (unknown_run).
    """
    if run and run != job.run:
        return await StoredRuns(job).named(run)
    try:
        await _current_run(job)
    except NotTraining:
        # No learner runs. `newest` is the run's newest checkpoint.
        if job.local.progress.state is not State.STARTING:
            saved = await StoredRuns(job).find(job.run)
            return saved if saved is not None and saved.newest is not None else None
    return None


async def _export_kept(job: LocalJob, target: Path, run: str, name: str) -> bool:
    """Copy the file `name` from a run's checkpoint folder to `target`. Returns whether there is
    such a file.
    """
    if run and run != job.run:
        await StoredRuns(job).named(run)  # raises for an unknown run
    kept = checkpoint_dir(job.config.data_dir, run or job.run) / name
    if not await trio.Path(kept).is_file():
        return False
    with _file_errors():
        await trio.to_thread.run_sync(shutil.copyfile, kept, target)
    return True


@method(
    "model.gather",
    errors=[Code.BAD_PATH, Code.LEARNER_FAILED, Code.NOT_TRAINING],
    audit=Audit(shows=("folder",)),
)
async def gather(
    job: LocalJob,
    /,
    folder: Annotated[str, "the absolute path of a folder on the daemon's machine"],
    moments: Annotated[int, "of how many rounds this peer's model is written, 1 to 100"] = 4,
    neighbours: Annotated[bool, "whether the neighbours' models are fetched"] = True,
) -> GatheredModels:
    """Write this peer's next models, and its neighbours' newest ones, into a folder."""
    target = _absolute(folder)
    if not await trio.Path(target).is_dir() or not 1 <= moments <= 100:
        message = f"{folder!r} must be a folder that exists, and moments 1 to 100"
        raise RpcError(Code.BAD_PATH, message)
    with _learner_errors(), _file_errors():
        run = await _current_run(job, NEXT_ROUND_S)
        return await _gather(job, run, target, moments, neighbours=neighbours)


async def _gather(
    job: LocalJob, run: Run, folder: Path, moments: int, *, neighbours: bool
) -> GatheredModels:
    """Write models as files of raw float32 values, so that another process can evaluate them while
    the training goes on. A peer that does not train writes fewer than `moments` of its own.
    """
    local = job.local
    posted = job.posted
    assert posted is not None
    # Refuse if a new job has arrived meanwhile. about.json would have its code, which the owner may
    # not have approved yet.
    if posted.run != run.run:
        message = "the network has another job now; try again when it trains"
        raise RpcError(Code.NOT_TRAINING, message)
    began = time.monotonic()
    own_rounds: list[int] = []
    for number in range(moments):
        snapshot, model = await run.ask(Snapshot(), SnapshotTaken)
        if snapshot.round in own_rounds:  # no further round was completed
            break
        own_rounds.append(snapshot.round)
        await _write(folder / f"own.{number:03}", model)
        # Wait for the next round, except after the last model.
        with trio.move_on_after(NEXT_ROUND_S if number + 1 < moments else 0):
            while (
                local.progress.position.round <= snapshot.round
                and local.progress.state is State.TRAINING
            ):
                await local.changed()
    fetched = await run.fetch_models() if neighbours else {}
    names: dict[str, str] = {}
    for peer, donation in fetched.items():
        name = local.name_of(peer)
        names[peer] = name if name not in names.values() else f"{name} {short(peer)}"
        await _write(folder / f"peer.{peer}", donation.model)
    # These files let the other process choose the same records for evaluation. Built-in data sets
    # do not have them.
    for name in (RECORDS, SPLIT):
        with contextlib.suppress(FileNotFoundError):
            original = checkpoint_dir(job.config.data_dir, run.run) / name
            await trio.to_thread.run_sync(shutil.copy, original, folder / name)
    await _write_about(job, posted.job, run, folder, names)
    return {
        "own": own_rounds,
        "neighbours": sorted(names.values()),
        "fetched_bytes": sum(len(donation.model) for donation in fetched.values()),
        "seconds": time.monotonic() - began,
    }


async def _write_about(
    job: LocalJob, settings: Job, run: Run, folder: Path, names: dict[str, str]
) -> None:
    """Write about.json, from which another process loads the same data and model as the learner.
    `names` has the name of each neighbour whose model is in the folder, by id.
    """
    local = job.local
    # A submitted job may have hashes in place of its columns and code. Put these back, and add the
    # versions of the rules by which this run prepares its data and freezes weights.
    complete_job = await job.attachments.whole(settings, lambda reason: None)
    complete_job = complete_job.prepared_by(local.progress.data.preparation)
    complete_job = complete_job.frozen_by(local.progress.model.freezing)
    # `reach` is what the sandbox lets the job's code access.
    reach = reach_of(job.config, complete_job, folder)
    about = {
        "job": await trio.to_thread.run_sync(complete_job.to_json),
        "source": job.config.data.source,
        "data_dir": str(job.config.datasets),
        "names": names,
        "part": local.progress.part,
        "round": local.progress.position.round + local.progress.position.earlier,
        "run": run.run,
        "partners": local.progress.position.had_partners,
        "fingerprint": local.progress.data.fingerprint,
        "least_records": local.min_records,
        "own": job.config.own_table(complete_job.name),
        "bases": str(job.config.bases_dir),
        "device": job.config.learner.device,
        "reach": None if reach is None else asdict(reach),
        # What this machine's sandbox cannot keep the code from doing.
        "not_prevented": list(not_prevented()),
    }
    await _write(folder / "about.json", json.dumps(about).encode())


@method(
    "model.import",
    errors=[Code.BAD_PATH, Code.LEARNER_FAILED, Code.NOT_TRAINING, Code.UNKNOWN_RUN],
    audit=Audit(shows=("path", "name")),
)
async def import_file(
    job: LocalJob,
    /,
    path: Annotated[str, "an absolute path on the daemon's machine, or a run from model.list"],
    name: Annotated[str, "if the file is a copy: what the result, events and errors call it"] = "",
) -> ImportedModel:
    """Continue from the model of a safetensors file or of a run."""
    if is_run_name(path):
        await make_final(job, path)  # an ended run's checkpoint must have its final model
    target = await StoredRuns(job).newest(path) if is_run_name(path) else _absolute(path)
    try:
        with _learner_errors(), _file_errors():
            imported = await (await _current_run(job)).import_model(str(target), name)
    except RpcError as error:
        # Replace temporary paths in the message by `name`. Sandboxed code reads a further copy of
        # the file, whose name ends like the name of `target`.
        if name:
            data_dir = re.escape(str(job.config.data_dir))
            copies = rf"{re.escape(str(target))}|{data_dir}[/\\]\S*{re.escape(target.name)}"
            error.args = (re.sub(copies, lambda _: name, str(error)),)
        raise
    return {
        "path": imported.path,
        "round": imported.round,
        "trained": imported.trained,
        "accuracy": imported.accuracy,
        "test_loss": imported.test_loss,
    }


async def _ask(job: LocalJob, command: Any, reply_type: Any) -> Any:
    with _learner_errors():
        reply, _ = await (await _current_run(job)).ask(command, reply_type)
    return reply


async def _current_run(job: LocalJob, patience_s: float = LEARNER_START_S) -> Run:
    """Return the current run. If its learner is about to start, wait for it for at most
    `patience_s`. Raises NotTraining.
    """
    progress = job.local.progress
    with trio.move_on_after(patience_s):
        # A job that has just arrived is IDLE until its checkpoints have been read, so wait in that
        # state too.
        will_start = job.posted and not job.local.is_outside  # outside a closed study, none starts
        while (
            will_start and progress.state in (State.IDLE, State.STARTING) and not progress.is_ready
        ):
            await job.local.changed()
    return job.running()


@contextlib.contextmanager
def _learner_errors() -> Iterator[None]:
    try:
        yield
    except NotTraining as error:
        raise RpcError(Code.NOT_TRAINING, Message.of(error)) from None
    except (LearnerFailed, LearnerDied) as error:
        kind = error.kind if isinstance(error, LearnerFailed) else "died"
        raise RpcError(Code.LEARNER_FAILED, Message.of(error), cause=kind) from None


@contextlib.contextmanager
def _file_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        message = f"the model's file cannot be copied: {error.strerror or error}"
        kind = "disk_full" if is_disk_full(error) else "store_failed"
        raise RpcError(Code.STORE_FAILED, message, kind=kind) from None


async def _write(path: Path, data: Any) -> None:
    await trio.to_thread.run_sync(path.write_bytes, data)


def _absolute(path: str) -> Path:
    """Return `path` as a Path. Raises RpcError (bad_path) unless it is absolute and printable."""
    target = Path(path)
    if not target.is_absolute() or not path.isprintable():
        message = f"{path!r} must be an absolute path in a folder that exists"
        raise RpcError(Code.BAD_PATH, message)
    return target
