"""Choose the version of `model.freezing` for a run: how a model is divided into head and body.

Rules kept here:
- a job that names a version uses it, and a job with a base the newest;
- a trained run keeps its version. Checkpoints that name none are of earlier releases;
- a new run takes that of the model that it continues, or that of its neighbours: peers of earlier
  releases know only the first.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence

import trio

from daemon.job.posting.posted_job import PostedJob
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.messages import FREEZING_SINCE
from daemon.job.training.bootstrap import STATES_S, all_states_known
from daemon.job.training.checkpoint_folders import SavedRun
from learner.job.settings import AS_RELEASED, BY_OUTPUTS, Model
from learner.metadata.checkpoint_facts import FREEZING, NoCheckpoint, read_meaning


async def choose(local: LocalPeer, posted: PostedJob, runs: Sequence[SavedRun]) -> int:
    """The version, or 0 if it makes no difference to the job. `runs`: those that it may go on with,
    the last saved first."""
    job = posted.job
    model = posted.job.model
    if not job.depends_on_freezing or model.freezing:
        return model.freezing
    trained = [saved for saved in runs if saved.facts and saved.facts.trained]
    own = [saved for saved in trained if saved.run == posted.run]
    if not own and job.training.start != "fresh" and not job.trains_script:
        own = [saved for saved in trained if saved.job and saved.job.model == model]
    if own:
        return await trio.to_thread.run_sync(_of_saved_run, own[0])
    # For a script, it only decides whether other frozen weights are tolerated. One end is enough.
    with trio.move_on_after(0 if job.trains_script else STATES_S):
        while not all_states_known(local.overlay, local.view, posted.run):
            await local.changed()
    states = local.view.states()
    here = [state for state in states.values() if state.run == posted.run]
    votes = [state.freezing for state in here if state.trained and state.freezing]
    if votes:
        return max((AS_RELEASED, BY_OUTPUTS), key=votes.count)
    has_older = any(local.overlay.version_of(peer) < FREEZING_SINCE for peer in states)
    return AS_RELEASED if has_older or any(s.freezing == AS_RELEASED for s in here) else BY_OUTPUTS


def refusal(local: LocalPeer, model: Model) -> str:
    """Why a job with this model cannot be submitted, or ''. It would end the network's job, and
    then fail at every peer. Of own code, only the learner can tell."""
    has_body = model.name in ("mlp", "cnn", "table") and model.options.get("hidden") not in (0, [])
    is_random = (has_body or model.name.startswith("torchvision:")) and not model.base
    overlay = local.overlay
    has_older = any(overlay.version_of(peer) < FREEZING_SINCE for peer in overlay.links)
    may_go_on = has_older or AS_RELEASED in (model.freezing, local.progress.model.freezing)
    return model.random_body() if is_random and model.freezes and not may_go_on else ""


def _of_saved_run(saved: SavedRun) -> int:
    with contextlib.suppress(OSError, NoCheckpoint):
        if saved.newest is not None and read_meaning(saved.newest).get(FREEZING) != BY_OUTPUTS:
            return AS_RELEASED
    return BY_OUTPUTS
