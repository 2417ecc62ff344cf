"""Choose the version of the data preparation (`gossipd.inputs.preparation`) for a run.

Rules kept here:
- a job that names a version uses it. Any other run keeps the version with which it began here;
- for a run of an earlier release, what that release stored tells the version. If it does not, and
  the version matters for this peer's data, the owner is asked;
- a new run takes the version of the model that it continues. A peer without a model takes that
  of its neighbours, which may be unable to change theirs.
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
from learner.metadata.checkpoint_facts import NoCheckpoint, read_meaning
from learner.protocol.messages import Configured

UNKNOWN = 0
CHANGED = (
    "this job prepares the data by version {now}, and the model that it goes on with was trained"
    " with version {before}; to keep that, submit it with data.preparation = {before}"
)


class Choice:
    """The version for one start of a learner. Which earlier run it goes on with is known only after
    it has read the data, so `version` is a guess until `confirm`."""

    def __init__(self, store: JobStore, posted: PostedJob, runs: Sequence[SavedRun]) -> None:
        """`runs`: those that the job may go on with, the last saved first. Reads the disk."""
        self._store, self._posted = store, posted
        self._runs = {saved.run: saved for saved in runs if saved.facts and saved.facts.trained}
        self._fixed = posted.job.data.preparation or remembered(store, posted.run)
        earlier = earlier_runs(posted.job, self._runs.values(), run=posted.run)
        likely = posted.run if posted.run in self._runs or not earlier else Path(earlier[0][0]).name
        self.version = self._fixed or self._of_model(likely) or UNNAMED

    def confirm(self, ready: Configured) -> tuple[str, ...]:
        """Remember the version, now that the learner has its model. Returns notes for the owner.

        Raises LearnerFailed: anew if the guess was wrong, job if the owner has to choose."""
        if self._posted.job.trains_script:
            return ()
        run = ready.continues or self._posted.run
        trained_with = self._of_model(run) if ready.trained else UNNAMED
        if self._fixed:
            has_base = bool(self._posted.job.model.base)
            differs = ready.continues and _other_inputs(trained_with, self._fixed, ready, has_base)
            return (CHANGED.format(now=self._fixed, before=trained_with),) if differs else ()
        if trained_with == UNKNOWN and ready.depends_on_preparation:
            raise LearnerFailed("job", question(run), told=reasons.PREPARATION)
        wanted = trained_with or self.version
        if wanted != self.version:
            change(self._store, self._posted.run, wanted)
        with contextlib.suppress(StoreFailed):  # reported by Store.tell; checkpoints have it too
            remember(self._store, self._posted.run, wanted)
        return ()

    def _of_model(self, run: str) -> int:
        return of_saved_run(self._store, self._runs[run]) if run in self._runs else UNNAMED


def of_saved_run(store: JobStore, saved: SavedRun) -> int:
    """The version with which a run was trained here, or UNKNOWN."""
    if (job := saved.job) is not None and job.data.preparation:
        return job.data.preparation
    if version := remembered(store, saved.run):
        return version
    meaning = _meaning(saved.newest)
    if not meaning:  # checkpoints have it from protocol version 17 on
        return AS_STORED
    if meaning.get("preparation") in VERSIONS:
        return int(meaning["preparation"])
    # Version 17 saved every run that it opened, so the rounds must tell which release trained it.
    # Before it, a round's metrics had no key for the merge.
    ends = store.first_and_last_round(saved.run)
    found = {AS_SEEN if "merged" in row else AS_STORED for row in ends}
    return found.pop() if len(found) == 1 else UNKNOWN


def remembered(store: JobStore, run: str) -> int:
    """The version that was chosen for a run here, or UNKNOWN."""
    return int(store.get(_key(run), str(UNKNOWN)))


def remember(store: JobStore, run: str, version: int) -> None:
    """Raises StoreFailed."""
    store.put({_key(run): str(version)})


def change(store: JobStore, run: str, version: int) -> NoReturn:
    """End the learner, so that the next one reads the data by this version."""
    try:
        remember(store, run, version)
    except StoreFailed as error:
        raise LearnerFailed("disk", str(error)) from None
    raise LearnerFailed("anew", f"the run needs version {version} of the preparation")


def of_neighbours(mine: TrainState, states: Iterable[TrainState], *, liars: int) -> int:
    """The version that a peer without a trained model takes over from its neighbours, or UNKNOWN
    if it keeps its own. Untrained neighbours that merely use the default do not count."""
    found = [
        state.preparation
        for state in states
        if state.run == mine.run and state.layout and state.preparation in VERSIONS
        if state.trained or state.depends_on_preparation is None or state.preparation != UNNAMED
    ]
    is_agreed = len(set(found)) == 1 and len(found) > liars
    return found[0] if is_agreed and found[0] != mine.preparation else UNKNOWN


def difference(name: str, theirs: int, mine: int) -> Message:
    """Say why a neighbour's model is not mixed, and what to do."""
    return Message(
        f"{name} prepares its data by version {theirs} and this peer by version {mine}, so their"
        " models are not mixed",
        Remedy(
            f"take the version with which the run began: gossipctl train prepare {theirs} here, or"
            f" gossipctl train prepare {mine} at {name} (it needs gossipd 0.2 or later)",
            page=f"{ASK_OPERATOR} to choose the version with which the run began",
        ),
        page=f"{name} prepares its data in another way, so your models are not mixed",
    )


def question(run: str) -> Message:
    """Ask the owner by which version the data of a run are to be prepared."""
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


def _other_inputs(before: int, now: int, ready: Configured, has_base: bool) -> bool:
    """Whether two versions are known to give other inputs for this peer's data."""
    if before not in SAME_INPUTS or before == now:
        return False
    if has_base and max(before, now) >= WHOLE:
        return True
    if ready.changes_in_version_3 and min(before, now) < BY_RECORD <= max(before, now):
        return True
    return ready.depends_on_preparation and SAME_INPUTS[before] != SAME_INPUTS[now]


def _meaning(checkpoint: Path | None) -> dict[str, Any]:
    with contextlib.suppress(OSError, NoCheckpoint):
        if checkpoint is not None:
            return read_meaning(checkpoint)
    return {"preparation": UNNAMED}  # there is no model whose version could be lost


def _key(run: str) -> str:
    return f"preparation {run}"
