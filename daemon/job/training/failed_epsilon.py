"""Finds the stored runs whose guarantee ε did not hold, so that the user can be warned.

The affected runs had differential privacy and `data.augment`, and were trained before release
0.3.0.

Those releases derived each picture's augmentation from the job's seed and the picture's position.
So adding one picture changed all pictures after it, and a step's gradient sum moved by many times
the clipping norm.

A run counts as sound only if this peer has marked it in the store before its first private step. So
a run that an earlier release has begun stays reported, even if it goes on here or comes from a
backup.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from daemon.job.training.checkpoint_folders import saved_runs
from daemon.storage.job_store import JobStore
from daemon.storage.store import StoreFailed
from learner.job.settings import Job

# The prefix of the store's key that marks a run as sound; the run's name follows it.
SOUND = "record secret augmentation "
FAILED = "failed_epsilon"  # the store's key for the names of the runs whose ε did not hold
REMEDY = (
    "treat these models, and those that continue them, as trained without privacy, and tell"
    " your data protection officer. When all sites have upgraded, train anew: gossipctl job"
    " submit FILE --fresh"
)


async def mark_if_new(store: JobStore, data_dir: Path, run: str, job: Job) -> None:
    """Mark a run as sound if it has taken no private step yet, and store the list of the affected
    runs. Call this before the run trains.

    If the mark cannot be written, the run is reported like an affected run.
    """

    def mark() -> None:
        if all(taken.run != run for taken in store.private_steps()):
            store.put({SOUND + run: "yes"})

    if _is_private_and_augmented(job):
        with suppress(StoreFailed):
            await store.in_thread(mark)
    # This run may continue an affected run, and outlive that run's checkpoints.
    if job.privacy.active:
        await store.in_thread(failed_runs, store, data_dir)


def failed_runs(store: JobStore, data_dir: Path) -> list[str]:
    """Return the names of the runs whose ε did not hold, in all jobs.

    Only a run's checkpoints show whether it had `data.augment`. The user can delete them, so the
    result is also stored.
    """
    private_runs = {taken.run for taken in store.private_steps()}
    unmarked = {run for run in private_runs if not store.get(SOUND + run)}
    saved = []
    if unmarked:  # otherwise no checkpoint needs to be read
        saved = [saved_run for saved_run in saved_runs(data_dir) if saved_run.run in unmarked]
    known_failed = {*store.get(FAILED).split()}
    failed = {
        saved_run.run
        for saved_run in saved
        if (job := saved_run.job) and _is_private_and_augmented(job)
    }
    if failed - known_failed:
        with suppress(StoreFailed):
            store.put({FAILED: " ".join(sorted(known_failed | failed))})
    return sorted(known_failed | failed)


def notice(runs: Sequence[str]) -> str:
    """Return the warning about these runs; '' if there are no runs."""
    if not runs:
        return ""
    return (
        f"ε did not hold in run {', '.join(runs)}: gossipd before 0.3.0 augmented pictures in a way"
        " that others could compute, so one picture could change the model far more than the noise"
        " hides"
    )


def _is_private_and_augmented(job: Job) -> bool:
    return job.privacy.active and bool(job.data.augment) and not job.trains_script
