"""Deletes the bases that neither a job of this peer nor a run with a checkpoint needs."""

from __future__ import annotations

import trio

from daemon.catalogue import Catalogue
from daemon.job.local_job import LocalJob
from daemon.job.training.checkpoint_folders import saved_runs

LOOK_S = 600.0  # the time between two checks


async def keep_bases_tidy(catalogue: Catalogue) -> None:
    """Delete unused bases regularly, until cancelled."""
    while True:
        await remove_unused_bases(catalogue)
        await trio.sleep(LOOK_S)


async def remove_unused_bases(catalogue: Catalogue) -> int:
    """Delete the unused bases, and return the bytes that were freed."""
    if not catalogue.bases.folder.is_dir():
        return 0
    used_digests = await trio.to_thread.run_sync(_of_saved_runs, catalogue.jobs())
    # Add the current jobs' bases only after the await, because a job may have arrived meanwhile. A
    # job needs its base if this peer trains it or has submitted it.
    used_digests |= {
        job.base.digest for job in catalogue.shown() if job.is_trained or job.base.is_own
    }
    if freed := await catalogue.bases.remove_unused(used_digests):
        catalogue.report("base.removed", {"size_bytes": freed})
    return freed


def _of_saved_runs(jobs: list[LocalJob]) -> set[str]:
    """Return the digests of the saved runs' bases, without which their models are useless."""
    saved = (run for job in jobs for run in saved_runs(job.config.data_dir))
    # Parsing a job takes long, so parse only the jobs whose text has the key "pinned", which
    # describes a base.
    jobs_with_base = (run.job for run in saved if run.metadata and '"pinned"' in run.metadata.job)
    return {job.base.digest for job in jobs_with_base if job is not None and job.base is not None}
