"""Tells the owner for which sites a study waits, and what to do about it.

The roster's first site is the founder.
"""

from __future__ import annotations

from daemon.job.local_job import LocalJob
from daemon.job.state.roster import Site, Standing, in_words, min_sites, missing
from gossipd.messages import Message, Remedy
from gossipd.system import shell

MOMENTARY = (Standing.NOT_LINKED, Standing.NOT_READY)  # states that usually pass without help
WITHOUT = Remedy("To begin with the sites that are ready: gossipctl job begin.", page="")
NO_SITE = Remedy(
    "This peer is not one of the sites. If it should be, the founder makes it a ticket (gossipctl"
    " invite --site NAME). Then, here: gossipctl join TICKET.",
    page="This computer is not one of the sites. If it should be, ask the founder to invite it.",
)


def awaited_sites(job: LocalJob) -> Message | None:
    """Name the sites that are not ready yet, with the details and the remedy for one of them."""
    progress = job.local.progress
    me = job.local.overlay.members.me
    sites = missing(progress.start.roster)
    if progress.start.has_begun or not sites:
        return None
    sentence = f"The study waits for {in_words(sites)}."
    is_certified = bool(me.chain)  # false in a network without certificates
    # This peer is meant to train, but it belongs to no site of the roster.
    if is_certified and me.learner and all(s.peer != me.peer_id for s in progress.start.roster):
        return Message(sentence, NO_SITE)
    # Prefer a site whose owner has to act to a site that only needs a moment.
    first = next((site for site in sites if remedy_for(site)), sites[0])
    remedies: list[Remedy | str] = []
    if first.detail:
        detail = first.detail.prefixed(f"{first.name}: ")
        remedies.append(Remedy(f"{detail}.", page=f"{detail.for_page()}."))
    remedies.append(remedy_for(first, is_certified=is_certified))
    is_leader = not progress.leader_name
    if is_leader and could_begin(job, sites):
        remedies.append(WITHOUT)
    return Message(sentence, *remedies)


def disconnected(job: LocalJob) -> Message | None:
    """Tell a site that it cannot reach any other site. The founder itself is not told.

    Sites usually reach each other through the founder. Without it they all seem absent, although
    they may be running.
    """
    roster = job.local.progress.start.roster
    if len(roster) < 2 or roster[0].state is not Standing.AWAY or job.local.overlay.links:
        return None
    founder = roster[0].name
    message = Message(
        f"{founder} cannot be reached.",
        f"gossipd keeps trying. Check this computer's connection, and ask {founder} whether its"
        " computer is on and gossipd runs.",
    )
    if len(roster) > 2:
        return message.with_remedies("The other sites may be running; this site cannot see them.")
    return message


def not_awaited(job: LocalJob) -> set[str]:
    """Return the members whose absence from a study is intended, and so needs no warning."""
    progress = job.local.progress
    study = job.posted.job.study if job.posted else None
    if study is None or not study.sites:
        return set()
    sites = job.local.sites
    # A member that has withdrawn is absent on purpose, unless its site is still `expected`, which
    # means that the job has not left it out. In a closed study, so is a member without a site.
    peers = progress.withdrawals.keys() - sites.members_of_all(study.expected)
    if study.closed:
        members = {member.entry.peer_id for member in job.local.overlay.members.members()}
        peers |= members - sites.members_of_all(study.sites)
    return peers


def could_begin(job: LocalJob, without: list[Site]) -> bool:
    """Whether the study could begin without the sites in `without`.

    It does not begin without this peer's own site, or without one that is about to be ready.
    """
    # If this peer's owner has withdrawn, its own site may be left out too.
    me = "" if job.board.withdrawal else job.local.overlay.my_id
    posted = job.posted
    if posted is None or any(site.peer == me or site.state in MOMENTARY for site in without):
        return False
    return len(posted.job.study.expected) - len(without) >= min_sites(posted.job)


def remedy_for(site: Site, *, is_certified: bool = True) -> Remedy | str:
    """Return the advice that would make a site ready; '' if no owner has to act."""
    name = site.name
    match site.state:
        case Standing.NOT_INVITED:
            return Remedy(
                f"The founder invites it: gossipctl invite --site {shell.quote(name)}.",
                page=f"{name} needs an invitation from the founder.",
            )
        case Standing.NOT_JOINED:
            terminal = f"Ask {name} to use its ticket."
            if not is_certified:
                terminal = (
                    "Without certificates, a peer stands for a site by its name: gossipd start"
                    f" --name {shell.quote(name)}."
                )
            return Remedy(
                terminal, page=f"{name} has not finished the steps in its invitation yet."
            )
        case Standing.AWAY:
            return (
                f"Ask {name} to start gossipd again. If its disk is lost, the founder invites it"
                " anew."
            )
        case Standing.TWICE:
            return Remedy(
                "The founder revokes one of them: gossipctl revoke PEER.",
                page=f"Two machines stand for {name}; the founder has to revoke one.",
            )
        case Standing.NOT_APPROVED:
            return Remedy(
                f"The owner at {name} approves in a browser, or: gossipctl job approve.",
                page=f"Ask {name} to open its page and approve the study.",
            )
        case Standing.MISFIT:
            return Remedy(
                f"The owner at {name} sees what to correct with: gossipctl status.",
                page=f"{name} sees on its page what to correct.",
            )
        case _:
            return ""
