"""The control API's methods with which a founder amends a study, and the other sites follow.

An amendment is drafted and submitted like a new study (`founding`). Until then nothing is sent, the
current run goes on, and steps.cancel discards it.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Annotated

from daemon.api.overlay import join
from daemon.control.declaring import method
from daemon.control.errors import Code, RpcError
from daemon.job.local_job import LocalJob
from daemon.node import Node
from gossipd.api.parameters import FormChanges
from gossipd.api.steps import StepState
from gossipd_study.amended_columns import matched_meanings
from gossipd_study.api.steps.data import (
    READING,
    data_in_use,
    for_headings,
    read_chosen,
    settle,
    study_to_fit,
)
from gossipd_study.api.steps.founding import draft, save
from gossipd_study.api.steps.offers import may_amend, may_rematch
from gossipd_study.api.steps.status import state_of
from gossipd_study.api.steps.working import changed, working, wrong
from gossipd_study.application import steps_of
from gossipd_study.page.steps import doubts
from gossipd_study.page.steps.state import Chosen
from learner.job.data_sources import path_of
from learner.job.proposal import unconfirmed, without
from overlay.enrolment.tickets import read_ticket, write_ticket

STEPS = ("outcome", "columns", "study")
NOT_REJOINED = (
    "This invitation is no longer valid, or the inviting site cannot be reached. Ask it for its"
    " newest invitation, and whether its computer is on."
)
NOT_THE_FOUNDER = (
    "Only the site that has planned a study on this page can amend it, while it takes part. Ask the"
    " founder."
)


@method("steps.amend", on_page=True)
async def amend(
    node: Node,
    job: LocalJob,
    /,
    step: Annotated[str, "outcome, columns or study"] = "outcome",
    form: FormChanges = None,
) -> StepState:
    """Reopen the founder's steps with the study's values, and the changes in `form`.

    Nothing is sent before steps.submit; steps.cancel discards the amendment."""
    if step not in STEPS:
        raise wrong("step", f"The steps are: {', '.join(STEPS)}.")
    async with working(node, READING):
        if job.posted is None or not may_amend(node, job):
            raise wrong("", NOT_THE_FOUNDER)
        state = steps_of(node).state
        chosen = await read_chosen(node, replace(_reopened_data(node, job), amends=True), None)
        # A repeat or a further invitation may have changed the sites since the last submission.
        listed = job.posted.job.study.sites
        own = job.local.sites.of(node.overlay.my_id) or listed[0]
        submitted = state.submitted or state.form
        values = replace(submitted, sites=[own, *(site for site in listed if site != own)])
        values = for_headings(changed(values, form), chosen.file["headings"])
        await settle(
            node,
            chosen=chosen,
            form=values,
            submitted=submitted,
            draft=None,
            replaced=None,
            step="outcome",
        )
    if step != "outcome" and (values.outcome or chosen.file["kind"] != "table"):
        await draft(node)
        if not doubts.unanswered(steps_of(node).state):
            await save(node, step=step)
    return await state_of(node)


@method("steps.rematch", on_page=True)
async def rematch(node: Node, job: LocalJob, /) -> StepState:
    """As steps.choose for the data in use: keep their matching, apart from amended columns."""
    async with working(node, READING):
        if not may_rematch(node, job):
            raise wrong("", "The matching cannot be reopened now. Reload the page.")
        chosen = await read_chosen(node, _reopened_data(node, job), await study_to_fit(node))
        await settle(node, chosen=chosen)
    return await state_of(node)


def _reopened_data(node: Node, job: LocalJob) -> Chosen:
    """Return the upload in use, with all that its owner has said of it. Raises NoUpload."""
    state = steps_of(node).state
    data = data_in_use(node)
    path = path_of(data.source)
    if Path(path) == steps_of(node).uploads.path(state.in_use):
        sheet = data.source.partition(f"{path}#")[2]
    else:
        sheet = Path(path).name  # a table in a folder
    matching = data.matchings.get(job.name, {})
    own_settings = data.own | {"matching": without(matching, unconfirmed(matching))}
    dismissed = state.dismissed if state.dismissed_in == state.in_use else []
    return Chosen(
        state.in_use,
        sheet,
        own_settings,
        dismissed=dismissed,
        matched_to=matched_meanings(steps_of(node).state, job),
    )


@method("steps.rejoin", on_page=True, errors=[Code.BAD_ADDRESS, Code.JOIN_FAILED])
async def rejoin(
    node: Node, /, text: Annotated[str, "a ticket of this network, or a mail with one"]
) -> StepState:
    """Take the site of a new invitation, as after a renaming. Data, matching and runs stay."""
    async with working(node, "Asking the inviting site", "ticket"):
        try:
            ticket = read_ticket(text)
        except ValueError:
            raise wrong("ticket", "This is no whole invitation. Paste all of it.") from None
        if ticket.network != node.credentials.network:
            raise wrong(
                "ticket", "This invitation is for another study. Use it under “All studies”."
            )
        try:
            joined = await join(node, write_ticket(ticket))
        except RpcError as error:
            raise RpcError(error.code, NOT_REJOINED, **error.data) from None
        if "warning" in joined:
            raise wrong("ticket", NOT_REJOINED)
    return await state_of(node)
