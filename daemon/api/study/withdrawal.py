"""The control API's methods with which an owner declines a job, or withdraws from it."""

from __future__ import annotations

from typing import Any

from daemon.advice.secure_sums import LEAVING
from daemon.api.study.copies import delete_copies, find_copies
from daemon.control.declaring import method
from daemon.control.errors import Code, RpcError, job_invalid
from daemon.job.local_job import LocalJob
from daemon.node import Node
from gossipd.messages import Message, Remedy
from learner.job.reasons import DECLINED, WITHDRAWN

NO_JOB = Message(
    "there is no job here yet",
    Remedy(
        "to decline an invitation, first join without data: gossipd start --join TICKET", page=""
    ),
)
IN_TOTALS = (
    "Your records are in earlier totals. If the study is repeated without you, the difference shows"
    " your site's counts and sums. If they rest on few patients, ask the founder not to repeat it."
)
EXPOSED = (
    "Further sums without your site can reveal what the model learnt from your records. Ask the"
    " founder to repeat the study instead."
)


@method("job.decline", on_page=True)
async def decline(node: Node, job: LocalJob, /, delete: bool = False) -> dict[str, Any]:
    """Say no to the job. As job.withdraw, but the others read that this site has declined."""
    return await _end_participation(node, job, DECLINED, delete=delete)


@method("job.withdraw", on_page=True)
async def withdraw(node: Node, job: LocalJob, /, delete: bool = False) -> dict[str, Any]:
    """End the approval of the job and all its later versions, until job.approve.

    With `delete`, the copies of job.copies are `deleted`. The result is that of job.copies
    afterwards, with the job's `name`, the kind of `withdrawal`, and whether it `is_sent` to a
    neighbour already. A `warning` says if further sums could reveal this peer's part."""
    return await _end_participation(node, job, WITHDRAWN, delete=delete)


@method("job.copies", read_only=True)
async def copies(node: Node, job: LocalJob, /) -> dict[str, Any]:
    """The `copies` of the owner's data that job.withdraw can delete, and what `stays`, in words."""
    deletable, stays = find_copies(node, job)
    return {"copies": [copy.description for copy in deletable], "stays": stays}


async def _end_participation(
    node: Node, job: LocalJob, kind: str, *, delete: bool
) -> dict[str, Any]:
    if job.posted is None:
        raise job_invalid(NO_JOB)
    is_exposed = bool(job.approval_keeper.summed())
    try:
        await job.withdraw(kind)
    except OSError as error:
        message = Message(
            f"your decision cannot be stored ({error.strerror or error}), so it holds only until"
            " gossipd stops",
            "check the disk, and do this again",
        )
        raise RpcError(Code.STORE_FAILED, message) from None
    answer = {
        "name": job.name,
        "withdrawal": kind,
        "is_sent": job.withdrawals.is_sent,
        "deleted": await delete_copies(node, job) if delete else [],
    }
    if is_exposed:
        answer |= {"warning": LEAVING, "page_warning": EXPOSED}
    elif job.extension.last_group():
        answer |= {"warning": IN_TOTALS, "page_warning": IN_TOTALS}
    return answer | await copies(node, job)
