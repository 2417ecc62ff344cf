"""Lists the runs' checkpoint folders, and decides which earlier model a new run may continue.

All lists of `runs` are in the order of `saved_runs`: the most recently saved run first.

Rules kept here:
- every run keeps its last checkpoint until the owner deletes it; only the current run keeps two.
  `daemon.job.training.retention` decides what these keep when the run has finished;
- a run of a script's experiment continues only an earlier version of that same run, or its parent;
- a run with secure aggregation may start from an earlier model only if that is a joint model,
  because a member's own model must stay secret.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterable
from dataclasses import dataclass, replace
from pathlib import Path

from daemon.job.posting.posted_job import is_run_name
from daemon.job.round.modes import exchange_of
from gossipd.system.files import remove_tree
from learner.job.defaults import continues, is_fallback
from learner.job.reading import job_from_json
from learner.job.settings import Experiment, Job
from learner.metadata.checkpoint_metadata import (
    CheckpointMetadata,
    NoCheckpoint,
    checkpoint_files,
    number,
    read_checkpoint_metadata,
)
from learner.metadata.final_weights import newest_intact
from learner.schema import SchemaError

# The store's key for the last run that *gave way*: a release up to 0.8.0 submitted it again with
# dpsgd in place of scaffold.
GAVE_WAY = "gave_way"
OWN_MODEL = (
    "this job would continue run {run}, in which each member has trained its own model. With secure"
    " aggregation no member's own model may be the start, because all others would get it. Start"
    " anew: gossipctl job submit FILE --fresh"
)
CLOSED = (
    "this job would continue run {run} of a closed study, whose sites have not approved that"
    " {further} gets its model. Start anew: gossipctl job repeat, or gossipctl job submit FILE"
    " --fresh"
)
PERSONAL = (
    "this job would continue run {run}, and send layers that were personal there and hidden by"
    " secure aggregation. Keep them in model.personal, or start anew: gossipctl job submit FILE"
    " --fresh"
)


@dataclass(frozen=True, slots=True)
class SavedRun:
    """A run that has a checkpoint folder.

    - `size_bytes`: the size of all its checkpoints.
    - `newest`: its newest checkpoint with a readable header, or None. Its values may be damaged
      (`final_weights.newest_intact`).
    - `saved_at`: when that checkpoint was saved, in Unix seconds; 0 without it.
    - `metadata`: the metadata of that checkpoint; None without it.
    """

    folder: Path
    size_bytes: int
    newest: Path | None
    saved_at: float
    metadata: CheckpointMetadata | None

    @property
    def run(self) -> str:
        """The run's name."""
        return self.folder.name

    @property
    def job_name(self) -> str:
        """The name of the run's job, '' if the checkpoint does not contain it."""
        try:
            return str(json.loads(self.metadata.job)["name"]) if self.metadata is not None else ""
        except (ValueError, KeyError, TypeError, RecursionError):
            return ""  # a checkpoint of version 0 of the data directory

    @property
    def job(self) -> Job | None:
        """The run's job; None if the checkpoint does not contain one that this version can read."""
        try:
            return (
                job_from_json(self.metadata.job, source="the checkpoint's job")
                if self.metadata
                else None
            )
        except SchemaError:
            return None


def checkpoint_dir(data_dir: Path, run: str) -> Path:
    """The checkpoint folder of a run."""
    return data_dir / "checkpoints" / run


def saved_runs(data_dir: Path, only: Iterable[str] | None = None) -> list[SavedRun]:
    """Return the runs that have a checkpoint folder. `only` limits them to these names.

    Folders whose names are not run names belong to the user, and are ignored.
    """
    if only is None:
        folders = [path for path in (data_dir / "checkpoints").glob("*") if is_run_name(path.name)]
    else:
        folders = [path for run in only if (path := checkpoint_dir(data_dir, run)).is_dir()]
    return sorted(map(_saved_run, folders), key=lambda run: (run.saved_at, run.run), reverse=True)


def disk_usage(data_dir: Path, run: str = "*") -> int:
    """The size of a run's checkpoints, or of all checkpoints, in bytes."""
    size = 0
    for path in (data_dir / "checkpoints").glob(f"{run}/**/*"):
        with contextlib.suppress(OSError):  # the learner may delete old ones at the same time
            size += path.stat().st_size if path.is_file() else 0
    return size


def _saved_run(folder: Path) -> SavedRun:
    size = disk_usage(folder.parent.parent, folder.name)
    for path in checkpoint_files(folder):
        with contextlib.suppress(OSError, NoCheckpoint):
            return SavedRun(
                folder,
                size,
                newest=path,
                saved_at=path.stat().st_mtime,
                metadata=read_checkpoint_metadata(path),
            )
    return SavedRun(folder, size, newest=None, saved_at=0.0, metadata=None)


def drop_older_checkpoints(runs: Iterable[SavedRun], current: str) -> None:
    """Delete the checkpoints before the newest intact one, of every run except the `current` one.
    This blocks, but reads only the runs that have several checkpoints."""
    for run in runs:
        paths = checkpoint_files(run.folder)
        if run.run == current or len(paths) < 2:
            continue
        if (intact := newest_intact(run.folder, whole=True)) is None:
            continue
        for path in paths:
            if number(path) < number(intact):
                with contextlib.suppress(OSError):  # a leftover file only uses disk space
                    path.unlink()


def delete_runs(runs: Iterable[SavedRun]) -> None:
    """Delete the runs' checkpoints. Raises OSError."""
    for run in runs:
        remove_tree(run.folder)


def earlier_runs(
    job: Job, runs: Iterable[SavedRun], *, run: str, gave_way: str = ""
) -> tuple[tuple[str, str, bool], ...]:
    """Return the saved runs whose model the new `run` of `job` may continue.

    Each entry has the form that the learner's command `Configure` needs: the folder, the layout,
    and whether the new run also continues that run's round count. `gave_way` is the last run that
    gave way, or ''. The rules of `why_exposed` are not checked here.
    """
    candidates = [
        (str(saved.folder), saved.metadata.layout, _is_same_training(job, saved, gave_way))
        for saved in runs
        if saved.metadata is not None and _may_start_from(saved, job, run, gave_way)
    ]
    # A job with the model `values` only averages the peers' numbers. Its model is its input data,
    # so it does not take the model of another training.
    return tuple(
        (folder, layout, is_same_training)
        for folder, layout, is_same_training in candidates
        if is_same_training or job.model.name != "values"
    )


def trained_before(job: Job, runs: Iterable[SavedRun], *, run: str, gave_way: str = "") -> int:
    """Return the number of rounds that trained the model from which `run` will start, assuming that
    its layout fits. The arguments are as in `earlier_runs`.
    """
    trained = {
        saved.run: saved.metadata.trained
        for saved in runs
        if saved.metadata is not None
        and (saved.run == run or _may_start_from(saved, job, run, gave_way))
    }
    # The run resumes its own checkpoint, or else starts from the most recent run that it may use.
    if run in trained:
        return trained[run]
    return next(iter(trained.values()), 0)


def supersedes(latest: SavedRun, finished: SavedRun) -> bool:
    """Whether the `finished` run will never be resumed, now that the `latest` run exists.

    An owner resumes a run by submitting its job again with more rounds. That job starts from the
    most recent model that it may use, which can be that of `latest`.
    """
    job = finished.job
    later = latest.job
    if job is None or later is None or finished.metadata is None or latest.metadata is None:
        return False
    # A finished run of a script's experiment is never resumed.
    if job.experiment.number:
        return True
    # The job could not start from the latest model if that would reveal a secret model, or if the
    # job has differential privacy and the latest run had none.
    if why_exposed(job, later, latest.run) or (job.privacy.active and not later.privacy.active):
        return False
    # The model `values` is input data, so only the same training can continue it.
    if job.model.name == "values" and not job.is_same_training(later):
        return False
    has_same_layout = finished.metadata.layout == latest.metadata.layout
    return (
        has_same_layout and _is_same_run_of_experiment(job, later) and _has_same_inputs(job, later)
    )


def _may_start_from(saved: SavedRun, job: Job, run: str, gave_way: str) -> bool:
    """Whether the `run` of `job` may start from the model of the `saved` run.

    A job with `training.start = "fresh"` may not, with one exception. If a run gave way, the next
    version is the same job with dpsgd (`is_fallback`), and still says "fresh". It continues that
    run, which has had the fresh start already.
    """
    if saved.run == run:
        return False
    if saved.run == job.experiment.parent:
        return True
    earlier = saved.job
    if job.training.start != "fresh":
        return _is_same_run_of_experiment(job, earlier) and _has_same_inputs(job, earlier)
    if saved.run != gave_way or earlier is None:
        return False
    is_next_version = _version_of(run) == _version_of(saved.run) + 1
    return is_next_version and is_fallback(job, earlier)


def _is_same_run_of_experiment(job: Job, earlier: Job | None) -> bool:
    """This is also true if neither job belongs to an experiment. A run may go on with an edit of
    its offered script."""
    before = Experiment() if earlier is None else earlier.experiment
    return job.experiment == replace(before, script=job.experiment.script)


def _version_of(run: str) -> int:
    """Return the job's version from a run's name, such as 3 from '3-1f…'."""
    return int(run.partition("-")[0])


def why_exposed(job: Job, earlier: Job | None, run: str) -> str:
    """Say why `job` must not continue the run `run` of the job `earlier`; '' if it may.

    It must not if that would reveal a secret model.
    """
    # The earlier run was a closed study, and more members would get its model now.
    if earlier is not None and (
        new_recipients := job.study.recipients_beyond(earlier.study.recipients)
    ):
        return CLOSED.format(run=run, further=new_recipients)
    # Unless the earlier run was all or nothing, each member has its own model from it. If `job` is
    # all or nothing, it would give one of these models to all.
    if earlier is None or not exchange_of(earlier).is_all_or_nothing:
        return OWN_MODEL.format(run=run) if exchange_of(job).is_all_or_nothing else ""
    # The earlier run was all or nothing, but layers that were personal would now be sent.
    if not set(earlier.model.personal) <= set(job.model.personal):
        return PERSONAL.format(run=run)
    return ""


def why_not_continued(job: Job, runs: Iterable[SavedRun]) -> str:
    """Say why a job must not be submitted; '' if it may.

    The user expects the job to continue the most recent of the `runs` that has trained the same
    model. If `why_exposed` forbids that, the job is refused.
    """
    if job.training.start == "fresh":
        return ""
    for saved in runs:
        before = saved.job
        if before is None or saved.metadata is None or not saved.metadata.trained:
            continue
        if (
            _model_of(before) == _model_of(job)
            and _is_same_run_of_experiment(job, before)
            and _has_same_inputs(job, before)
        ):
            return why_exposed(job, before, saved.run)
    return ""


def _model_of(job: Job) -> tuple[object, ...]:
    """Return the job's settings that determine the model's layout."""
    return job.model.name, job.model.options, job.data.source


def _has_same_inputs(job: Job, earlier: Job | None) -> bool:
    """Whether the model's inputs mean the same in both jobs. A model is of no use with differently
    scaled columns, or with another base.
    """
    before = earlier or Job()
    has_same_base = (job.base and job.base.digest) == (before.base and before.base.digest)
    has_same_columns = job.data.columns == before.data.columns
    # A job with too many columns for its message has only their hash, in `attached`.
    return has_same_base and has_same_columns and job.data.attached == before.data.attached


def _is_same_training(job: Job, saved: SavedRun, gave_way: str) -> bool:
    """Whether `job` goes on at the round of a saved run, and does not count its rounds from 0.

    That needs the same settings for training. After a run that gave way, the algorithm may differ.
    """
    if saved.job is None:
        return False
    return job.is_same_training(saved.job) or (saved.run == gave_way and continues(job, saved.job))
