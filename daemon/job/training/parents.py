"""Lets a run of scripts begin from the last or the best model of another run, its *parent*.

The job names the parent and the hash of that model (`Experiment`). A peer that has exactly this
model loads it, as it would load that of an earlier version. So the run inherits the parent's
contributors, its spent privacy budget, and the owner's personal tensors. Any other peer fetches the
model from a neighbour (`daemon.job.training.first_weights`).

The learner loads only checkpoints. So a best model gets one: a copy of the parent's last checkpoint
with other weights, in the folder BEST within the parent's.
"""

from __future__ import annotations

import json
import logging
from dataclasses import replace
from pathlib import Path

from daemon.job.state.run_table import RunTable
from daemon.job.training.checkpoint_folders import SavedRun, saved_runs, why_exposed
from gossipd.script.personal import files as personal_files
from gossipd.system.files import link_or_copy, remove_tree
from learner.job.settings import Job
from learner.metadata.checkpoint_contents import copy_with_weights
from learner.metadata.checkpoint_metadata import NoCheckpoint
from learner.metadata.final_weights import has_final_weights
from learner.protocol import candidates

log = logging.getLogger("gossipd.train")

BEST = "best as checkpoint"
NOT_FINISHED = "it has not finished here; gossipctl job runs shows the finished runs"
NOT_STORED = "its model is not stored here; gossipctl model list shows the runs that have one"
NO_BEST = "its owners have chosen no best model, which needs attach(…, best=…); leave out --best"
NOT_PRIVATE = "it had no differential privacy, so the ε of this private job would not cover it"
EXPOSED = (
    "this job would give its model to more members, or its secure aggregation would begin from one"
    " owner's own model"
)


class NoParent(Exception):
    """A run cannot be a parent. The message says why, and calls the run "it"."""


def model_hash(table: RunTable, data_dir: Path, parent: str, *, best: bool) -> str:
    """Return the hash of the model with which a run would begin. Raises NoParent."""
    if (outcome := table.final_outcome_of(parent)) is None:
        raise NoParent(NOT_FINISHED)
    saved = _saved(data_dir, parent)
    return _chosen(saved.folder)["sha256"] if best else outcome.shared_sha256


def check_parent(data_dir: Path, job: Job, parent: str) -> None:
    """Raise NoParent if `job` must not begin from this run."""
    earlier = _saved(data_dir, parent).job
    if earlier is None or (job.privacy.active and not earlier.privacy.active):
        raise NoParent(NOT_PRIVATE)
    if why_exposed(job, earlier, parent):
        raise NoParent(EXPOSED)


def stored_parent(table: RunTable, data_dir: Path, job: Job) -> SavedRun | None:
    """Return a checkpoint with exactly the model that `job` names; None if this peer has none.
    This blocks."""
    named = job.experiment
    if (outcome := table.final_outcome_of(named.parent)) is None:
        return None
    try:
        saved = _saved(data_dir, named.parent)
        if named.parent_best:
            return _best_as_checkpoint(saved, named.parent_sha256)
    except (NoParent, NoCheckpoint, OSError) as error:
        log.warning("the model of run %s cannot be used here: %s", named.parent, error)
        return None
    has_model = has_final_weights(saved.folder, named.parent_sha256, outcome.shared_ranges)
    return saved if has_model else None


def _saved(data_dir: Path, run: str) -> SavedRun:
    for saved in saved_runs(data_dir, [run]):
        if saved.newest is not None:
            return saved
    raise NoParent(NOT_STORED)


def _chosen(folder: Path) -> dict[str, str]:
    """Read the `ChooseCandidate` of a run's best model. Raises NoParent."""
    try:
        chosen: dict[str, str] = json.loads(
            (folder / candidates.FOLDER / candidates.CHOSEN).read_bytes()
        )
    except (OSError, ValueError):
        raise NoParent(NO_BEST) from None
    return chosen


def _best_as_checkpoint(saved: SavedRun, sha256: str) -> SavedRun | None:
    """Raises NoParent, NoCheckpoint or OSError."""
    assert saved.newest is not None
    chosen = _chosen(saved.folder)
    if chosen["sha256"] != sha256:
        return None
    # The learner takes the folder's name for that of the run.
    folder = saved.folder / BEST / saved.run
    remove_tree(folder, ignore_errors=True)
    (folder / personal_files.FOLDER).mkdir(mode=0o700, parents=True)
    checkpoint = folder / saved.newest.name
    copy_with_weights(saved.newest, checkpoint, saved.folder / candidates.FOLDER / sha256)
    personal = saved.folder / personal_files.FOLDER / personal_files.candidate_file(chosen["key"])
    if personal.is_file():
        link_or_copy(personal, folder / personal_files.FOLDER / personal_files.LAST)
    return replace(saved, folder=folder, newest=checkpoint)


def drop_copy(parent: SavedRun) -> None:
    """Delete the result of `stored_parent` if it is a copy, after a learner has loaded it."""
    if parent.folder.parent.name == BEST:
        remove_tree(parent.folder.parent, ignore_errors=True)
