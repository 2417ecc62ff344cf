"""Tells an owner that the privacy budgets of runs add up, and warns if nothing limits them.

A *private* run trains with differential privacy. Its *budget* is the ε that it may spend on the
owner's records. The owner can set one limit for all jobs together.
"""

from __future__ import annotations

from daemon.job.local_job import LocalJob
from daemon.job.state.contribution import read_tally
from daemon.job.state.spent import declared
from daemon.storage.job_store import JobStore
from gossipd.messages import ASK_OPERATOR, NO_MESSAGE, Message, Remedy
from gossipd.quantities import counted
from learner.job.settings import Job

LIMIT = "to limit all jobs together, write epsilon under [privacy] in {file}, and restart gossipd"


def of_new_run(job: LocalJob, *, drafted: Job | None = None) -> Message:
    """Say what the owner must know before the current run, or a `drafted` one, spends its ε.

    Reads the store."""
    settings = drafted or (job.posted.job if job.posted else None)
    new_run = "" if drafted else job.run
    limit = job.config.privacy.epsilon
    if settings is None or not settings.privacy.active:
        return NO_MESSAGE
    store = job.local.store
    earlier = {steps.run for steps in store.private_steps()} - {new_run}
    declared_elsewhere = {
        run: spent for run, spent in declared(store).items() if spent and run != new_run
    }
    count = len(earlier | declared_elsewhere.keys())
    own_limit = ""
    if limit:
        own_limit = (
            f"your limit for all jobs with these sites is ε = {limit:g}: beyond it, this site takes"
            " no steps; studies that you joined or began separately, or deleted, are not counted"
        )
    if not count:
        return Message(own_limit)
    total: Remedy | str
    spent = _sum_of_epsilons(store, earlier)
    if spent is None:
        total = Remedy("gossipctl privacy shows the total", page=f"{ASK_OPERATOR} for the total")
    else:
        bound = spent + sum(declared_elsewhere.values()) + settings.privacy.epsilon
        total = f"the total is then at most ε = {bound:g}, and the runs' δ add up too"
    return Message(
        f"this is a new budget, which adds to that of {counted(count, 'earlier run')} on your"
        " records",
        total,
        own_limit,
    )


def _sum_of_epsilons(store: JobStore, runs: set[str]) -> float | None:
    """Add up the ε of private runs (basic composition); None if that of one is not recorded.

    The accountant's total is lower, but it needs PyTorch and takes seconds."""
    epsilons = {}
    continued = set()  # the ε of a run includes that of the run whose model it continues
    for run in runs:
        tally = read_tally(store, run)
        if tally is None or tally.epsilon is None:
            return None
        epsilons[run] = tally.epsilon
        continued.add(tally.continues)
    return sum(epsilons[run] for run in sorted(runs - continued))


def unlimited(job: LocalJob) -> Message | None:
    """Warn if later versions of a private job would spend more ε without an approval or a limit."""
    board = job.board
    posted = job.posted
    if posted is None or not posted.job.privacy.active or job.config.privacy.epsilon:
        return None
    if not (board.private_data(posted.job) or posted.job.trains_script):
        return None
    if board.asks(posted.job) and not (board.approval.kind and board.is_approved(posted)):
        return None
    warning = (
        f"each later version of this job spends another ε = {posted.job.privacy.epsilon:g} on your"
        " records without a question, and you have set no limit"
    )
    return Message(
        warning, Remedy(LIMIT.format(file=board.limits.file), page=f"{ASK_OPERATOR} to set one")
    )
