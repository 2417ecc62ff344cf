"""The control API's methods that list one network's studies, and begin a further one."""

from __future__ import annotations

from dataclasses import asdict

from daemon.control.declaring import method
from daemon.control.errors import Code, refused
from daemon.job.local_job import LocalJob
from daemon.job.posting.board import JobRejected
from daemon.node import Node
from gossipd.api.home import NetworkStudies, PlannedStudy, StudySummary
from gossipd.fingerprints import fingerprint
from gossipd.messages import Message
from gossipd_study.api.steps.status import status
from gossipd_study.api.steps.working import working
from gossipd_study.application import first_steps, steps_of
from gossipd_study.page.steps.state import Form

# The steps at which the owner has nothing to do, and those at which they have.
STATES = {"wait": "Waiting", "train": "Running", "answer": "Finished", "withdrawn": "Withdrawn"}
OWN_STATES = {
    "start": "Not begun",
    "data": "Invited",
    "match": "Matching",
    "outcome": "Planning",
    "columns": "Planning",
    "study": "Planning",
    "approve": "To approve",
}


@method("steps.studies", read_only=True)
async def studies(node: Node, /) -> NetworkStudies:
    """The studies of this data directory, each with its state and next step, but no results."""
    shown = node.catalogue.shown()
    summaries = []
    for job in node.catalogue.jobs():
        with node.application.calling(job):
            is_planned = job.posted is None and steps_of(node).state.chosen is not None
            if job in shown or is_planned or not (job.id or shown):
                summaries.append(await _summary(node, job))
    return {
        "site": node.credentials.site,
        "is_founder": node.credentials.is_founder,
        "has_partners": _has_partners(node),
        "may_add": _may_add(node),
        "studies": summaries,
    }


async def _summary(node: Node, job: LocalJob) -> StudySummary:
    current = await status(node, job)
    step = current["step"]
    study = current["study"]
    next_step = f"{current['sentence']} {current['advice']}".strip()
    if step == "answer":  # its sentence has results, whose reading the audit log would record
        next_step = "Read the answer, and save the report."
    is_stuck = step in ("wait", "train") and current["tone"] == "attention"
    return {
        "job": job.id,
        "run": job.run if job.posted else "",
        "title": study["title"] if study else steps_of(node).state.form.title,
        "sites": study["sites"] if study else [],
        "step": step,
        "state": "Needs attention" if is_stuck else (STATES | OWN_STATES)[step],
        "next_step": next_step,
        "needs_owner": is_stuck or step in OWN_STATES,
        "fingerprint": "" if job.posted else _draft_fingerprint(node, job),
    }


def _draft_fingerprint(node: Node, job: LocalJob) -> str:
    """Return the fingerprint of what the owner has entered for a study, and of its data."""
    state = steps_of(node).state
    return fingerprint(job.id, asdict(state.form), state.chosen and state.chosen.fingerprint)


def _has_partners(node: Node) -> bool:
    """Whether others have joined. The member table alone forgets those that are long absent."""
    first = node.catalogue.first
    has_sites = any(site != node.credentials.site for site in first.local.sites.held())
    has_members = len(list(node.overlay.members.entries())) > 1
    return has_sites or has_members or bool(first.authors.own_objection())


def _may_add(node: Node) -> bool:
    has_sites = bool(node.credentials.site and node.site_tickets.listed()) and _has_partners(node)
    return has_sites and not node.catalogue.first.authors.own_objection()


@method("steps.add", errors=[Code.NETWORK_REFUSED])
async def add(node: Node, /) -> PlannedStudy:
    """Begin to plan a further study with the same sites, as an added job. Nothing is sent."""
    if not _may_add(node):
        raise refused("Only a founder whose sites have joined can plan a further study with them.")
    async with working(node, "Preparing a further study"):
        try:
            job = await node.catalogue.draft()
        except JobRejected as error:
            raise refused(Message.of(error)) from None
        form = Form(
            sites=list(dict.fromkeys([node.credentials.site, *node.site_tickets.listed()])),
            contact=first_steps(node).state.form.contact,
            secure_aggregation=node.config.privacy.secure_aggregation,
        )
        with node.application.calling(job):
            if steps_of(node).state.chosen is None:
                steps_of(node).change(form=form)
    return {"job": job.id}
