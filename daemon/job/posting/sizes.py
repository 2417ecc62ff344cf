"""Shares the sites' numbers of training records, if the job needs them.

A job needs them, for example, to weight each site's model by its records. Each site claims its
number in a notice on the topic RECORDS. `learner.job.sizes` decides how a claim is rounded, and how
much of it counts.

Rules kept here:
- a site counts from its first notice to the end of the run, also while it is away and after a
  restart of this peer. So the weights, which depend on the total, do not jump when a site crashes;
- blocked and revoked members do not count, nor does a claim that is not a valid number of records;
- a job with differential privacy shares no numbers.
"""

from __future__ import annotations

from collections.abc import Callable

from daemon.job.posting.board import JobBoard
from daemon.job.posting.notices import Notices
from daemon.job.posting.posted_job import PostedJob
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.site_sizes import SiteSizes
from daemon.job.state.topics import RECORDS
from learner.job import sizes


async def share_sizes(
    local: LocalPeer, notices: Notices, board: JobBoard, has_chosen_weighting: Callable[[], bool]
) -> None:
    """Announce this peer's number of records, and keep `local.sizes` current, until cancelled."""
    while True:
        site_sizes = SiteSizes()
        posted = board.posted
        if posted is not None and sizes.are_announced(posted.job):
            _announce_own_size(local, notices, posted)
            claims = notices.read(RECORDS, posted.run)
            is_chosen = has_chosen_weighting()
            counted = sizes.counted(posted.job, claims, is_chosen=is_chosen)
            site_sizes = SiteSizes(local.overlay.my_id, claims, counted, is_chosen)
        if site_sizes != local.sizes:
            local.sizes = site_sizes
            local.touch()
        await local.news()


def _announce_own_size(local: LocalPeer, notices: Notices, posted: PostedJob) -> None:
    """Post this peer's number of records once its data are loaded, and whenever it changes."""
    progress = local.progress
    if not (progress.is_ready and progress.data.samples):
        return
    records = progress.data.samples
    tally = local.contribution.tally
    if tally is not None and tally.model_sha256 and tally.records:
        # The hash shows that the run has ended. Keep the number that it trained on, even if the
        # data change.
        records = tally.records
    # `announced` rounds the number, unless the mixing weights need it exactly.
    notices.publish(RECORDS, sizes.announced(posted.job, records), run=posted.run)
