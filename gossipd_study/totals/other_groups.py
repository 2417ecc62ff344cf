"""Compare a study's sites with those of earlier totals.

If the groups of two totals differ by a site, the totals differ by that site's terms. A site that
was not in the last version of a study cannot know whether that had totals, so it is told what
follows if it had.
"""

from __future__ import annotations

import json

from daemon.job.posting.posted_job import PostedJob
from daemon.job.state.local_peer import LocalPeer
from daemon.storage.stale_state import are_totals_stale
from daemon.storage.store import Store
from gossipd_study.totals.journal import TIMES_KEY
from learner.job.settings import Job
from learner.metadata.totals import has_totals

LAST_GROUP = "totals_with"  # in the store: the sites of the last group, with commas
LAST_VERSION = "totals_version"  # in the store: the last one that has not left this site out
ADDED_IN = "totals_added_in"  # in the store: the last run to which this site came as a new one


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


def note_version(local: LocalPeer, posted: PostedJob) -> None:
    """Remember whether a new run adds this site to a study that may have had totals without it."""
    store = local.store
    study = posted.job.study
    my_id = local.overlay.my_id
    is_expected = my_id in local.sites.members_of_all(study.expected)
    last_version = int(store.get(LAST_VERSION, "0"))
    if posted.version < last_version or (has_totals(posted.job) and not is_expected):
        return
    # Releases up to 0.4.0 have not noted the versions, and a backup lacks the later ones.
    is_member = bool(store.get(LAST_GROUP)) or my_id in local.sites.members_of_all(study.sites[:1])
    is_unknown = (is_member and not last_version) or are_totals_stale(store)
    has_missed = has_totals(posted.job) and posted.version > last_version + 1 and not is_unknown
    added_in = store.get(ADDED_IN)
    is_still_new = added_in and added_in not in json.loads(store.get(TIMES_KEY, "{}"))
    if has_missed or is_still_new:
        added_in = posted.run
    local.remember({LAST_VERSION: str(posted.version), ADDED_IN: added_in})


def is_added(local: LocalPeer, posted: PostedJob) -> bool:
    """Whether `note_version` has found that this run adds this site."""
    return has_totals(posted.job) and local.store.get(ADDED_IN) == posted.run
