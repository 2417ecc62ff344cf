"""The control API's method with which an owner declines on the page, also before choosing data."""

from __future__ import annotations

import trio

from daemon.api.job import withdrawal
from daemon.control.declaring import Audit, method
from daemon.control.errors import Code, RpcError
from daemon.job.local_job import LocalJob
from daemon.node import FIRST_LINK_S, Node
from gossipd.api.parameters import DeletesCopies, ShownFingerprint
from gossipd.api.steps import StepState
from gossipd_study.api.steps.data import join_as_invited_site, settle
from gossipd_study.api.steps.status import state_of
from gossipd_study.api.steps.working import errors_at, renewed, working
from gossipd_study.application import steps_of
from learner.job.reasons import DECLINED


@method(
    "steps.decline",
    on_page=True,
    errors=[Code.BAD_ADDRESS, Code.JOB_INVALID, Code.JOIN_FAILED],
    audit=Audit(shows=("delete",)),
)
async def decline(
    node: Node, job: LocalJob, /, delete: DeletesCopies = False, shown: ShownFingerprint = ""
) -> StepState:
    """As job.decline, also for an invitation whose ticket is not used yet.

    The others believe only a member, so this peer then joins with the ticket, without data."""
    invited = steps_of(node).state.invited
    if invited is None or not node.catalogue.may_change_network():
        with errors_at(""):
            await withdrawal.decline(node, job, delete, shown)
        return await state_of(node)

    async with working(node, "Telling the other sites"):
        config = node.config
        job.withdrawals.begin(DECLINED)  # before the job arrives, which may need no approval
        try:
            await join_as_invited_site(node, invited.ticket)
        except RpcError:
            node.config = config
            job.withdrawals.end()
            raise
        node = await renewed(node)
        await settle(node, chosen=None, invited=None)
        with trio.move_on_after(FIRST_LINK_S):
            while node.catalogue.first.posted is None:
                await node.catalogue.news()
    return await state_of(node)
