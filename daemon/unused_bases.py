"""Deletes the pretrained models (*bases*) that neither a job of this peer nor a saved run needs."""

from __future__ import annotations

import trio

from daemon.catalogue import Catalogue
from daemon.job.local_job import LocalJob
from daemon.job.training.checkpoint_folders import saved_runs

LOOK_S = 600.0


async def keep_bases_tidy(catalogue: Catalogue) -> None:
    """Delete unused bases regularly, until cancelled."""
    while True:
        await remove_unused_bases(catalogue)
        await trio.sleep(LOOK_S)


async def remove_unused_bases(catalogue: Catalogue) -> int:
    """Delete the unused bases, and return the bytes that were freed."""
    if not catalogue.bases.folder.is_dir():
        return 0
    used = await trio.to_thread.run_sync(_of_saved_runs, catalogue.jobs())
    # Last, because a job may have arrived meanwhile.
    used |= {job.base.digest for job in catalogue.shown() if job.is_trained or job.base.is_own}
    if freed := await catalogue.bases.remove_unused(used):
        catalogue.report("base.removed", {"size_bytes": freed})
    return freed


def _of_saved_runs(jobs: list[LocalJob]) -> set[str]:
    """Return the digests of the bases that saved runs need. Their models are useless without
    them."""
    saved = (run for job in jobs for run in saved_runs(job.config.data_dir))
    # Checking a job takes long, and only one with a base has this key.
    with_base = (run.job for run in saved if run.metadata and '"pinned"' in run.metadata.job)
    return {job.base.digest for job in with_base if job is not None and job.base is not None}
