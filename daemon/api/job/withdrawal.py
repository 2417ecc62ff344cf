"""The control API's methods with which an owner declines a job, or withdraws from it.

The owner can also have gossipd's copies of the data deleted (`copies`).
"""

from __future__ import annotations

from daemon.advice.secure_sums import LEAVING
from daemon.api.job.copies import delete_copies, find_copies
from daemon.control.declaring import Audit, WithoutDaemon, method
from daemon.control.errors import Code, RpcError, job_invalid
from daemon.job.local_job import LocalJob
from daemon.node import Node
from gossipd.api.jobs import DataCopies, Withdrawal
from gossipd.api.parameters import DeletesCopies, ShownFingerprint
from gossipd.fingerprints import differs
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
    " your site's counts and sums. If they rest on few patients, ask its sites not to repeat it."
)
OTHER_COPIES = Message(
    "this site takes no part in the job, but nothing is deleted: the copies have changed after you"
    " looked",
    Remedy("to see them, give the command without --delete", page=""),
    page="You take no part in the study, but nothing is deleted: the copies have changed meanwhile."
    " Close this, and choose “Delete the copies”.",
)
EXPOSED = (
    "Further sums without your site can reveal what the model learnt from your records. Ask the"
    " founder to repeat the study instead."
)


@method(
    "job.decline",
    on_page=True,
    errors=[Code.JOB_INVALID],
    audit=Audit(shows=("delete",), is_always_possible=True),
    without_daemon=WithoutDaemon.WRITES,
)
async def decline(
    node: Node, job: LocalJob, /, delete: DeletesCopies = False, shown: ShownFingerprint = ""
) -> Withdrawal:
    """Say no to the job. As job.withdraw, but the others read that this site has declined."""
    return await _end_participation(node, job, DECLINED, delete=delete, shown=shown)


@method(
    "job.withdraw",
    on_page=True,
    errors=[Code.JOB_INVALID],
    audit=Audit(shows=("delete",), is_always_possible=True),
    without_daemon=WithoutDaemon.WRITES,
)
async def withdraw(
    node: Node, job: LocalJob, /, delete: DeletesCopies = False, shown: ShownFingerprint = ""
) -> Withdrawal:
    """End the approval of the job and all its later versions, until job.approve."""
    return await _end_participation(node, job, WITHDRAWN, delete=delete, shown=shown)


@method("job.copies", read_only=True)
async def copies(node: Node, job: LocalJob, /) -> DataCopies:
    """The copies of the owner's data that job.withdraw can delete, and what stays."""
    all_copies = find_copies(node, job)
    return {
        "job_id": job.id,
        "copies": all_copies.descriptions,
        "stays": all_copies.stays,
        "fingerprint": all_copies.fingerprint,
    }


async def _end_participation(
    node: Node, job: LocalJob, kind: str, *, delete: bool, shown: str
) -> Withdrawal:
    """Store the owner's decision (`kind` is DECLINED or WITHDRAWN), and optionally `delete` the
    copies of the data. The answer warns if later results could reveal this site's part.

    `shown` guards only the deletion, because an owner's no is never refused.
    """
    if job.posted is None:
        raise job_invalid(NO_JOB)
    # This set is empty unless updates repeat. If they do, the difference to later sums without this
    # peer could reveal its update.
    is_exposed = bool(job.approval_keeper.last_sum_members())
    try:
        await job.withdraw(kind)
    except OSError as error:
        message = Message(
            f"your decision cannot be stored ({error.strerror or error}), so it holds only until"
            " gossipd stops",
            "check the disk, and do this again",
        )
        raise RpcError(Code.STORE_FAILED, message) from None
    is_sent = job.withdrawals.is_sent
    if delete and differs(shown, find_copies(node, job).fingerprint):
        raise job_invalid(OTHER_COPIES)
    deleted = await delete_copies(node, job) if delete else []
    remaining = await copies(node, job)
    answer: Withdrawal = {
        "name": job.name,
        "job_id": job.id,
        "withdrawal": kind,
        "is_sent": is_sent,
        "deleted": deleted,
        "copies": remaining["copies"],
        "stays": remaining["stays"],
        "fingerprint": remaining["fingerprint"],
    }
    if is_exposed:
        answer |= {"warning": LEAVING, "page_warning": EXPOSED}
    # `last_group` names the sites with which this peer last computed totals, if it has.
    elif job.extension.last_group():
        answer |= {"warning": IN_TOTALS, "page_warning": IN_TOTALS}
    return answer
