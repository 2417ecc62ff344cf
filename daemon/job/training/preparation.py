"""Chooses the version of the preparation (`gossipd.inputs.preparation`) for a run.

The preparation has changed between releases, and a trained model needs the version with which it
was trained.

In this file, a *version* is one of the preparation, not of the job. The versions are numbered
from 1: AS_STORED, AS_SEEN, BY_RECORD, WHOLE, and later ones. UNNAMED is the default, and equals
AS_SEEN. `depends_on_preparation` is true if versions 1 and 2 give different inputs for a peer's
data.

Rules kept here:
- a job that names a version uses it. Any other run keeps the version with which it began here;
- for a run of an earlier release, the version is inferred from what that release stored. If that is
  not possible, and the version matters for this peer's data, the owner is asked;
- a new run takes the version of the model that it continues. A peer without a model takes its
  neighbours' version, because a trained model ties them to it.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, NoReturn

from daemon.job.posting.posted_job import PostedJob
from daemon.job.processes.learner_process import LearnerFailed
from daemon.job.state.messages import TrainState
from daemon.job.training.checkpoint_folders import SavedRun, earlier_runs
from daemon.storage.job_store import JobStore
from daemon.storage.store import StoreFailed
from gossipd.inputs.preparation import (
    AS_SEEN,
    AS_STORED,
    BY_RECORD,
    SAME_INPUTS,
    UNNAMED,
    VERSIONS,
    WHOLE,
)
from gossipd.messages import ASK_OPERATOR, Message, Remedy
from learner.job import reasons
from learner.metadata.checkpoint_metadata import NoCheckpoint, read_meaning
from learner.protocol.messages import Configured

UNKNOWN = 0
CHANGED = (
    "this job prepares the data by version {now}, and the model that it goes on with was trained"
    " with version {before}; to keep that, submit it with data.preparation = {before}"
)


class Choice:
    """Chooses the version for one start of a learner.

    Only after the learner has read the data is it known which earlier run it continues. So
    `version` is a guess until `confirm` has checked it."""

    def __init__(self, store: JobStore, posted: PostedJob, runs: Sequence[SavedRun]) -> None:
        """`runs` are the saved runs that the job may continue, the last saved run first. This reads
        from the disk.
        """
        self._store = store
        self._posted = posted
        self._runs = {
            saved.run: saved for saved in runs if saved.metadata and saved.metadata.trained
        }
        # The version that the job names, or with which this run began here; otherwise UNKNOWN.
        self._fixed_version = posted.job.data.preparation or remembered(store, posted.run)
        earlier = earlier_runs(posted.job, self._runs.values(), run=posted.run)
        # The learner will probably load this run's own checkpoint, or else the newest earlier run.
        likely_run = posted.run
        if earlier and posted.run not in self._runs:
            newest_folder, _, _ = earlier[0]
            likely_run = Path(newest_folder).name
        self.version = self._fixed_version or self._version_of_model(likely_run) or UNNAMED

    def confirm(self, configured: Configured) -> tuple[str, ...]:
        """Store the version, now that the learner has its model. Returns notes for the owner.

        Raises LearnerFailed. Its kind is "anew" if the guess was wrong, so that the learner starts
        again, and "job" if the owner has to choose."""
        if self._posted.job.trains_script:
            return ()
        run = configured.continues or self._posted.run  # the run whose model was loaded
        trained_with = self._version_of_model(run) if configured.trained else UNNAMED
        # A fixed version stays, even if the model was trained with another. The owner is only told.
        if self._fixed_version:
            has_base = bool(self._posted.job.model.base)
            differs = configured.continues and _inputs_differ(
                trained_with, self._fixed_version, configured, has_base
            )
            return (
                (CHANGED.format(now=self._fixed_version, before=trained_with),) if differs else ()
            )
        # Otherwise take the model's version. If that is unknown but does not matter, keep the
        # guess.
        if trained_with == UNKNOWN and configured.depends_on_preparation:
            raise LearnerFailed("job", question(run), reason_code=reasons.PREPARATION)
        wanted = trained_with or self.version
        if wanted != self.version:
            change(self._store, self._posted.run, wanted)  # always raises
        # Go on if this fails: the store reports that itself, and checkpoints hold the version too.
        with contextlib.suppress(StoreFailed):
            remember(self._store, self._posted.run, wanted)
        return ()

    def _version_of_model(self, run: str) -> int:
        """Return the version that trained a run's model, or UNKNOWN; UNNAMED without a model."""
        return of_saved_run(self._store, self._runs[run]) if run in self._runs else UNNAMED


def of_saved_run(store: JobStore, saved: SavedRun) -> int:
    """Return the version with which a saved run was trained here, or UNKNOWN."""
    if (job := saved.job) is not None and job.data.preparation:
        return job.data.preparation
    if version := remembered(store, saved.run):
        return version
    meaning = _meaning(saved.newest)
    if not meaning:  # checkpoints describe their inputs only from protocol 17 on
        return AS_STORED
    if meaning.get("preparation") in VERSIONS:
        return int(meaning["preparation"])
    # The release with protocol 17 wrote this checkpoint. It trained with AS_SEEN, but it also saved
    # the runs of older releases again, which used AS_STORED. The stored rounds show which release
    # trained them: only from that release on, they have the key "merged". If the first and the last
    # round differ, both releases have trained the run.
    first_and_last = store.first_and_last_round(saved.run)
    versions = {AS_SEEN if "merged" in row else AS_STORED for row in first_and_last}
    return versions.pop() if len(versions) == 1 else UNKNOWN


def remembered(store: JobStore, run: str) -> int:
    """The version that was chosen for a run here, or UNKNOWN."""
    return int(store.get(_key(run), str(UNKNOWN)))


def remember(store: JobStore, run: str, version: int) -> None:
    """Store the version of a run. Raises StoreFailed."""
    store.put({_key(run): str(version)})


def change(store: JobStore, run: str, version: int) -> NoReturn:
    """Store another version for a run, and end the learner, so that the next learner reads the data
    by that version. Always raises LearnerFailed.
    """
    try:
        remember(store, run, version)
    except StoreFailed as error:
        raise LearnerFailed("disk", str(error)) from None
    raise LearnerFailed("anew", f"the run needs version {version} of the preparation")


def of_neighbours(
    own_state: TrainState, states: Iterable[TrainState], *, max_byzantine: int
) -> int:
    """Return the version that a peer without a trained model adopts from its neighbours, or UNKNOWN
    if it keeps its own version.

    It adopts a version if all neighbours that are tied to one agree, and they are more than
    `max_byzantine`. A neighbour is tied if it has a trained model, or has chosen another version
    than the default.
    """
    versions = [
        state.preparation
        for state in states
        if state.run == own_state.run and state.layout and state.preparation in VERSIONS
        if state.trained or state.preparation != UNNAMED
    ]
    is_agreed = len(set(versions)) == 1 and len(versions) > max_byzantine
    return versions[0] if is_agreed and versions[0] != own_state.preparation else UNKNOWN


def difference(name: str, peer_version: int, own_version: int) -> Message:
    """Build the message that says why this peer does not average with the neighbour `name`, and
    what to do.
    """
    return Message(
        f"{name} prepares its data by version {peer_version} and this peer by version"
        f" {own_version}, so their models are not mixed",
        Remedy(
            f"take the version with which the run began: gossipctl train prepare {peer_version}"
            f" here, or gossipctl train prepare {own_version} at {name}",
            page=f"{ASK_OPERATOR} to choose the version with which the run began",
        ),
        page=f"{name} prepares its data in another way, so your models are not mixed",
    )


def question(run: str) -> Message:
    """Build the message that asks the owner to choose the version for a run."""
    choices = ". ".join(f"{version}: {VERSIONS[version]}" for version in (AS_STORED, AS_SEEN))
    return Message(
        f"run {run} was not trained by one release alone, so it is not known how its model expects"
        " this peer's data to be prepared",
        Remedy(
            f"choose with: gossipctl train prepare VERSION {run} ({choices}. The other owners see"
            " theirs in gossipctl train status)",
            page=f"{ASK_OPERATOR} to choose that",
        ),
    )


def _inputs_differ(before: int, now: int, configured: Configured, has_base: bool) -> bool:
    """Whether two versions are known to give different inputs for this peer's data."""
    if before not in SAME_INPUTS or before == now:
        return False
    # From WHOLE on, a pretrained base reads whole pictures and long texts.
    if has_base and max(before, now) >= WHOLE:
        return True
    # BY_RECORD has changed the pixels of pictures with transparency or a colour profile.
    if configured.has_converted_colours and min(before, now) < BY_RECORD <= max(before, now):
        return True
    # Apart from that, SAME_INPUTS maps each version to the earliest version with the same inputs.
    return configured.depends_on_preparation and SAME_INPUTS[before] != SAME_INPUTS[now]


def _meaning(checkpoint: Path | None) -> dict[str, Any]:
    """Read a checkpoint's description of the model's inputs."""
    with contextlib.suppress(OSError, NoCheckpoint):
        if checkpoint is not None:
            return read_meaning(checkpoint)
    # Without a readable checkpoint, there is no trained model, so the default will do.
    return {"preparation": UNNAMED}


def _key(run: str) -> str:
    return f"preparation {run}"
