"""Finds the stored runs whose privacy guarantee ε did not hold, so that their owner can be warned.
These are private runs with `data.augment` that were trained before release 0.3.0.

Those releases changed each picture by the job's seed and the picture's position. So one picture
more changed all pictures after it, and a step's sum moved by many times the clip.

A run is sound only if this peer has marked it before its first private step. So a run that an
earlier release has begun stays reported, also if it goes on here or comes from a backup.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from daemon.job.training.checkpoint_folders import saved_runs
from daemon.storage.job_store import JobStore
from daemon.storage.store import StoreFailed
from learner.job.settings import Job

SOUND = "record secret augmentation "  # a key in the store, followed by a run's name
FAILED = "failed_epsilon"  # in the store: the names of such runs
REMEDY = (
    "treat these models, and those that continue them, as trained without privacy, and tell"
    " your data protection officer. When all sites have upgraded, train anew: gossipctl job"
    " submit FILE --fresh"
)


async def mark_if_new(store: JobStore, data_dir: Path, run: str, job: Job) -> None:
    """Call this before a run trains. If the mark cannot be written, the run is reported too."""

    def mark() -> None:
        if all(taken.run != run for taken in store.private_steps()):
            store.put({SOUND + run: "yes"})

    if _is_private_and_augmented(job):
        with suppress(StoreFailed):
            await store.in_thread(mark)
    if job.privacy.active:  # this run may outlive one that it continues
        await store.in_thread(failed_runs, store, data_dir)


def failed_runs(store: JobStore, data_dir: Path) -> list[str]:
    """The names of such runs, of all jobs. Reads the store and the headers of checkpoints, and
    remembers what it finds, because the owner can delete both."""
    private = {taken.run for taken in store.private_steps()}
    unmarked = {run for run in private if not store.get(SOUND + run)}
    saved = (
        [saved_run for saved_run in saved_runs(data_dir) if saved_run.run in unmarked]
        if unmarked
        else []
    )
    known = {*store.get(FAILED).split()}
    failed = {
        saved_run.run
        for saved_run in saved
        if (job := saved_run.job) and _is_private_and_augmented(job)
    }
    if failed - known:
        with suppress(StoreFailed):
            store.put({FAILED: " ".join(sorted(known | failed))})
    return sorted(known | failed)


def notice(runs: Sequence[str]) -> str:
    """Return the warning for the owner of these runs; '' if there is no run."""
    if not runs:
        return ""
    return (
        f"ε did not hold in run {', '.join(runs)}: gossipd before 0.3.0 augmented pictures in a way"
        " that others could compute, so one picture could change the model far more than the noise"
        " hides"
    )


def _is_private_and_augmented(job: Job) -> bool:
    return job.privacy.active and bool(job.data.augment) and not job.trains_script
