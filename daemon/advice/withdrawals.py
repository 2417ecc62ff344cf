"""Builds the messages that say that a site has declined a job, or has withdrawn from it."""

from __future__ import annotations

from daemon.job.local_job import LocalJob
from daemon.job.state.roster import Site, Standing, min_sites
from gossipd.messages import Message, Remedy
from gossipd.system import shell
from learner.job.reasons import DECLINED, WITHDRAWN

SAID_NO = (Standing.DECLINED, Standing.WITHDRAWN)
TO_RETURN = Remedy("To take part after all: gossipctl job approve.", page="")
STILL_OUT = "this site still takes no part in the job; to change that: gossipctl job approve"
TOO_FEW = Remedy(
    "Too few sites are left. The founder can invite another (gossipctl invite --site NAME), and"
    " then: gossipctl job repeat --with NAME.",
    page="Too few sites are left. The founder can invite another, or amend the study.",
)


def own_withdrawal(job: LocalJob) -> Message | None:
    """If this peer's owner has declined or withdrawn, say what that means."""
    kind = job.board.withdrawal
    if not kind:
        return None
    if job.board.has_offer_since_decline:
        return Message(
            "The leader offers a new script since this site has declined.",
            "Your data are not used for it unless you approve it.",
            Remedy("Read it: gossipctl job approve. To say no: gossipctl job decline.", page=""),
        )
    verb = "declined" if kind == DECLINED else "withdrawn from"
    return Message(
        f"This site has {verb} the job.",
        "Your data are not used for it, also after a restart.",
        TO_RETURN,
        page=f"Your site has {verb} the study.",
    )


def abandoned(job: LocalJob) -> Message | None:
    """Say so if a study waits for its own founder, who has said no. It then asks nothing of anyone.

    A founder who deletes a study withdraws from it, and the others cannot tell the two apart.
    """
    progress = job.local.progress
    if job.posted is None or progress.start.has_begun or not progress.leader_name:
        return None
    founder = _withdrawn_founder(job)
    leader = job.posted.brief()["author"]
    if founder is None or leader not in (None, *progress.withdrawals):  # a deputy leads it
        return None
    return Message(
        f"{founder.name}, the founder, {founder.state}.",
        f"The study cannot begin as it is planned. Ask {founder.name} whether it has ended the"
        " study.",
    )


def _withdrawn_founder(job: LocalJob) -> Site | None:
    """Return the founder's site, if it has said no and the study still expects it."""
    founder = next(iter(job.local.progress.start.roster), None)
    if founder is None or not founder.expected or founder.state not in SAID_NO:
        return None
    return founder


def withdrawn_sites(job: LocalJob) -> Message | None:
    """Name the expected sites that have declined or withdrawn, and what the founder can do."""
    progress = job.local.progress
    kind_by_site = {
        site.name: progress.withdrawals[site.peer]
        for site in progress.start.roster
        if site.expected and site.peer in progress.withdrawals
    }
    if job.posted is None or not kind_by_site:
        return None
    sentences = []
    for kind in (DECLINED, WITHDRAWN):
        if names := [name for name in kind_by_site if kind_by_site[name] == kind]:
            sentences.append(f"{', '.join(names)} {'have' if len(names) > 1 else 'has'} {kind}.")

    settings = job.posted.job
    who = "The founder" if progress.leader_name else "You"
    without = f"without {', '.join(kind_by_site)}"
    remedy: Remedy | str
    if progress.leader_name and (founder := _withdrawn_founder(job)):
        remedy = f"Ask {progress.leader_name} whether the study is to go on without {founder.name}."
        if progress.leader_name == founder.name:
            remedy = f"Ask {founder.name}, the founder, whether it has ended the study."
    elif len(settings.study.expected) - len(kind_by_site) < min_sites(settings):
        remedy = TOO_FEW
    elif progress.start.has_begun:
        step = f"{who} can repeat the study {without}"
        remedy = Remedy(f"{step}: gossipctl job repeat.", page=f"{step}.")
    else:
        step = f"The study waits. {who} can begin {without}"
        command = f"gossipctl job begin --without {shell.quote(','.join(kind_by_site))}"
        remedy = Remedy(f"{step}: {command}.", page=f"{step}.")
    return Message(" ".join(sentences), remedy)
