"""The page's list of sites: the roster, and all others that take part or are invited."""

from __future__ import annotations

import time

from daemon.job.local_job import LocalJob
from daemon.job.state.roster import Site, Standing
from gossipd.api.steps import PageSite
from gossipd_study.page.steps.uploads import page_text

UNKNOWN = "not known"  # in place of "away", while this site reaches no other


def site_list(job: LocalJob, *, is_cut_off: bool = False) -> list[PageSite]:
    """Return the `sites` of steps.status."""
    local = job.local
    roster = local.progress.start.roster
    if not roster:
        return []
    sites = [*roster, *local.progress.start.others]
    named = {site.name for site in sites}
    for name, expires_at in sorted(local.sites.invited.items()):
        if name not in named and expires_at > time.time() and not local.sites.members_of(name):
            sites.append(Site(name, Standing.NOT_JOINED, expected=False))
    return [
        {
            "name": site.name,
            "state": UNKNOWN if is_cut_off and site.state is Standing.AWAY else str(site.state),
            "detail": page_text(site.detail),
            "is_own": site.peer == local.overlay.my_id,
            "expected": site.expected,
            "on_roster": site in roster,
            "is_site": site in roster or site.peer is None or bool(local.sites.of(site.peer)),
        }
        for site in sites
    ]
