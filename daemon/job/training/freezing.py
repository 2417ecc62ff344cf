"""Chooses the version of `model.freezing` for a run.

A job can freeze a model's body and train only its head. The version says which layer is the head,
and should be the same at all peers of a run:
- AS_RELEASED (1), of gossipd 0.1: the head is the layer that was assigned last;
- BY_OUTPUTS (2): the head is the layer that gives the outputs.

A job that names no version has `model.freezing` 0.

Rules kept here:
- a job that names a version uses it. For a job with a base, the version makes no difference;
- a trained run keeps its version. A checkpoint that names no version comes from an earlier release,
  and has AS_RELEASED;
- a new run takes the version of the model that it continues, or else the version of its neighbours.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence

import trio

from daemon.job.posting.posted_job import PostedJob
from daemon.job.state.local_peer import LocalPeer
from daemon.job.training.bootstrap import STATES_S, all_states_known
from daemon.job.training.checkpoint_folders import SavedRun
from learner.job.settings import AS_RELEASED, BY_OUTPUTS, Model
from learner.metadata.checkpoint_metadata import FREEZING, NoCheckpoint, read_meaning


async def choose(local: LocalPeer, posted: PostedJob, runs: Sequence[SavedRun]) -> int:
    """Return the version for a run, or 0 if the version makes no difference to the job. `runs` are
    the saved runs that the job may continue, the last saved run first.
    """
    job = posted.job
    model = posted.job.model
    if not job.depends_on_freezing or model.freezing:
        return model.freezing
    trained = [saved for saved in runs if saved.metadata and saved.metadata.trained]
    continued_runs = [saved for saved in trained if saved.run == posted.run]
    if not continued_runs and job.training.start != "fresh" and not job.trains_script:
        continued_runs = [saved for saved in trained if saved.job and saved.job.model == model]
    if continued_runs:
        return await trio.to_thread.run_sync(_version_in_checkpoint, continued_runs[0])
    # For a script, the version only decides whether a neighbour with different frozen weights is
    # tolerated. It is enough that one of two neighbours tolerates the other, so a script does not
    # wait for the neighbours' states.
    with trio.move_on_after(0 if job.trains_script else STATES_S):
        while not all_states_known(local.overlay, local.view, posted.run):
            await local.changed()
    states = local.view.states()
    states_in_run = [state for state in states.values() if state.run == posted.run]
    # Follow the majority of the neighbours that have a trained model.
    votes = [state.freezing for state in states_in_run if state.trained and state.freezing]
    if votes:
        return max((AS_RELEASED, BY_OUTPUTS), key=votes.count)
    # No trained neighbour names a version. Take the old one only if a neighbour uses it.
    uses_first_version = any(state.freezing == AS_RELEASED for state in states_in_run)
    return AS_RELEASED if uses_first_version else BY_OUTPUTS


def refusal(local: LocalPeer, model: Model) -> str:
    """Return why a job that would freeze a body with random weights cannot be submitted, or ''.

    Such a job would replace the network's job, and then fail at every peer. For a model from the
    owner's code, only the learner can check this."""
    # A built-in network has a body unless it lacks hidden layers. Built-in and torchvision models
    # begin with random weights, unless the job names a base.
    has_body = model.name in ("mlp", "cnn", "table") and model.options.get("hidden") not in (0, [])
    has_random_body = (has_body or model.name.startswith("torchvision:")) and not model.base
    # The old version is not refused, so that jobs of earlier releases can go on.
    uses_old_version = AS_RELEASED in (model.freezing, local.progress.model.freezing)
    return model.random_body() if has_random_body and model.freezes and not uses_old_version else ""


def _version_in_checkpoint(saved: SavedRun) -> int:
    with contextlib.suppress(OSError, NoCheckpoint):
        if saved.newest is not None and read_meaning(saved.newest).get(FREEZING) != BY_OUTPUTS:
            return AS_RELEASED
    return BY_OUTPUTS
