"""Each site tells all members how many training records it has, if the job needs that.

Rules kept here:
- a site counts from its first notice to the end of the run, also while it is away and after a
  restart of this peer. So what follows from the total does not jump when a site crashes;
- blocked and revoked members do not count, nor does a claim that is no possible number;
- a private job tells nothing.
"""

from __future__ import annotations

from daemon.job.posting.board import JobBoard
from daemon.job.posting.notices import Notices
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.site_sizes import SiteSizes
from daemon.job.state.topics import RECORDS
from learner.job import sizes


async def share_sizes(local: LocalPeer, notices: Notices, board: JobBoard) -> None:
    """Tell this peer's records, and keep `local.sizes` up to date, until cancelled."""
    while True:
        found, progress = SiteSizes(), local.progress
        if (posted := board.posted) is not None and sizes.are_told(posted.job):
            tally = local.contribution.tally  # data that change after the end are in no model
            records = tally.records if tally and tally.model_sha256 else 0
            text = str(sizes.told(posted.job, records or progress.samples))
            last = notices.own(RECORDS)
            is_new = last is None or (last.run, last.text) != (posted.run, text)
            if progress.is_ready and progress.samples and is_new:
                notices.post(RECORDS, text, run=posted.run)
            told = {one.peer: _number(one.text) for one in notices.about(RECORDS, posted.run)}
            claims = {peer: number for peer, number in told.items() if number}
            found = SiteSizes(local.overlay.my_id, claims, sizes.counted(posted.job, claims))
        if found != local.sizes:
            local.sizes = found
            local.touch()
        await local.news()


def _number(text: str) -> int:
    """The records that a notice claims, 0 if no site can have them."""
    is_number = text.isascii() and text.isdecimal() and len(text) <= len(str(sizes.MOST_RECORDS))
    return int(text) if is_number and int(text) <= sizes.MOST_RECORDS else 0
