"""For whom a study waits, and what the owner of this peer can do about it."""

from __future__ import annotations

import shlex

from daemon.job.local_job import LocalJob
from daemon.job.state.roster import Site, Standing, fewest_sites, in_words, missing

# For one site, whose name is {site}, or {word} in a command.
REMEDIES = {
    Standing.NOT_INVITED: "The founder invites it: gossipctl invite --site {word}.",
    Standing.NOT_JOINED: "Ask {site} to use its ticket.",
    Standing.AWAY: (
        "Ask {site} to start gossipd again. If its disk is lost, the founder invites it anew."
    ),
    Standing.TWICE: "The founder revokes one of them: gossipctl revoke PEER.",
    Standing.TOO_OLD: "Ask {site} to upgrade gossipd.",
    Standing.NOT_APPROVED: "The owner at {site} approves in a browser, or: gossipctl job approve.",
    Standing.MISFIT: "The owner at {site} sees what to correct with: gossipctl status.",
}
MOMENTARY = (Standing.NOT_LINKED, Standing.NOT_READY)
BY_NAME = "Without certificates, a peer stands for a site by its name: gossipd start --name {word}."
WITHOUT = "To begin with the sites that are ready: gossipctl job begin."
NO_SITE = (
    "This peer is not one of the sites. If it should be, the founder makes it a ticket (gossipctl"
    " invite --site NAME). Then, here: gossipctl join TICKET."
)


def awaited_sites(job: LocalJob) -> tuple[str, str] | None:
    """A sentence and advice while the job waits for sites of its roster; else None."""
    progress, me = job.local.progress, job.local.overlay.members.me
    if progress.has_begun or not (sites := missing(progress.roster)):
        return None
    # One at which somebody has to act, before one that needs a moment.
    site = min(sites, key=lambda site: site.state not in REMEDIES)
    is_outside = me.chain and me.learner and all(one.peer != me.peer_id for one in progress.roster)
    advice = [_detail(site), _remedy(site, is_certified=bool(me.chain))]
    if is_outside:
        advice = [NO_SITE]
    elif not progress.author and could_begin(job, sites):
        advice.append(WITHOUT)
    return f"The study waits for {in_words(sites)}.", " ".join(filter(None, advice))


def could_begin(job: LocalJob, without: list[Site]) -> bool:
    """Whether enough sites would be left, and none of these is this one or only needs a moment."""
    me, posted = job.local.overlay.my_id, job.posted
    if posted is None or any(site.peer == me or site.state in MOMENTARY for site in without):
        return False
    return len(posted.job.study.expected) - len(without) >= fewest_sites(posted.job)


def _detail(site: Site) -> str:
    return f"{site.name}: {site.detail}." if site.detail else ""


def _remedy(site: Site, *, is_certified: bool) -> str:
    is_by_name = site.state is Standing.NOT_JOINED and not is_certified
    remedy = BY_NAME if is_by_name else REMEDIES.get(site.state, "")
    return remedy.format(site=site.name, word=shlex.quote(site.name))
