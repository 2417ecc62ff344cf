"""Tells an owner that the budgets of private runs add up, and warns if nothing limits them."""

from __future__ import annotations

from daemon.job.local_job import LocalJob
from gossipd.messages import ASK_OPERATOR, NO_MESSAGE, Message, Remedy
from gossipd.quantities import counted

LIMIT = "to limit all jobs together, write epsilon under [privacy] in {file}, and restart gossipd"


def of_new_run(job: LocalJob) -> Message:
    """Say what the owner must know before the current run spends its ε. Reads the store."""
    posted, limit = job.posted, job.config.privacy.epsilon
    if posted is None or not posted.job.privacy.active:
        return NO_MESSAGE
    count = len({one.run for one in job.local.store.private_steps()} - {posted.run})
    own_limit = ""
    if limit:
        own_limit = f"your limit for all jobs is ε = {limit:g}: beyond it, this site takes no steps"
    if not count:
        return Message(own_limit)
    return Message(
        f"this is a new budget, which adds to that of {counted(count, 'earlier run')} on your"
        " records",
        Remedy("gossipctl privacy shows the total", page=f"{ASK_OPERATOR} for the total"),
        own_limit,
    )


def unlimited(job: LocalJob) -> Message | None:
    """Warn if later versions of a private job would train unasked."""
    board, posted = job.board, job.posted
    if posted is None or not posted.job.privacy.active or job.config.privacy.epsilon:
        return None
    if not (board.private_data(posted.job) or posted.job.trains_script):
        return None
    if board.asks(posted.job) and not (board.approval.kind and board.is_approved(posted)):
        return None
    found = (
        f"each later version of this job spends another ε = {posted.job.privacy.epsilon:g} on your"
        " records without a question, and you have set no limit"
    )
    return Message(found, Remedy(LIMIT.format(file=board.file), page=f"{ASK_OPERATOR} to set one"))
