"""Warns an owner whose records can be given one privacy budget after another without a question."""

from __future__ import annotations

from daemon.job.local_job import LocalJob

LIMIT = "to limit all jobs together, set privacy.epsilon in {file}"


def unlimited(job: LocalJob) -> tuple[str, str] | None:
    """What was found and the remedy, if later versions of a private job would train unasked."""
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
    return found, LIMIT.format(file=board.file)
