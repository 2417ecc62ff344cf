"""Compare a study's sites with those of this site's earlier totals, in whichever of its jobs."""

from __future__ import annotations

from daemon.storage.store import Store
from learner.job.settings import Job
from learner.metadata.totals import has_totals

LAST_GROUP = "totals_with"  # in the store: the sites of the last group, with commas


def sites_that_differ(store: Store, job: Job) -> list[str]:
    """Return the sites that are only in a job's totals, or only in the last ones of any job.

    Two studies may read the same records, so their totals can be subtracted like two runs'."""
    if not has_totals(job):
        return []
    sites: set[str] = set()
    for key in (LAST_GROUP, *store.keys_like(f"job * {LAST_GROUP}")):
        if group := store.get(key):
            sites |= set(group.split(",")) ^ set(job.study.expected)
    return sorted(sites)
