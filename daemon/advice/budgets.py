"""Tells the owner that the privacy budgets of runs add up, and warns if their sum has no limit.

A private run's budget is the ε that it may spend on the owner's records. The owner can set one
limit for all jobs together.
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
    """Tell the owner how the ε of a new run adds to that of earlier runs, and name the owner's
    limit. The message is empty unless the job is private.

    The new run is the current one, or the job `drafted` if that is given. Reads the store.
    """
    settings = drafted or (job.posted.job if job.posted else None)
    new_run = "" if drafted else job.run
    limit = job.config.privacy.epsilon  # the owner's limit for all jobs; 0 for no limit
    if settings is None or not settings.privacy.active:
        return NO_MESSAGE
    store = job.local.store
    # Count the other runs that have spent ε: those with recorded private steps, and those for which
    # the owner has declared an ε, for example after a restore from a backup.
    earlier_runs = {steps.run for steps in store.private_steps()} - {new_run}
    declared_elsewhere = {
        run: epsilon for run, epsilon in declared(store).items() if epsilon and run != new_run
    }
    earlier_count = len(earlier_runs | declared_elsewhere.keys())
    limit_text = ""
    if limit:
        limit_text = (
            f"your limit for all jobs with these sites is ε = {limit:g}: beyond it, this site takes"
            " no steps; studies that you joined or began separately, or deleted, are not counted"
        )
    if not earlier_count:
        return Message(limit_text)
    total: Remedy | str
    spent = _sum_of_epsilons(store, earlier_runs)
    if spent is None:
        total = Remedy("gossipctl privacy shows the total", page=f"{ASK_OPERATOR} for the total")
    else:
        bound = spent + sum(declared_elsewhere.values()) + settings.privacy.epsilon
        total = f"the total is then at most ε = {bound:g}, and the runs' δ add up too"
    return Message(
        f"this is a new budget, which adds to that of {counted(earlier_count, 'earlier run')} on"
        " your records",
        total,
        limit_text,
    )


def _sum_of_epsilons(store: JobStore, runs: set[str]) -> float | None:
    """Add up the ε of private runs (basic composition). Returns None if the ε of any run is not
    recorded.

    The accountant's total is lower, but it needs PyTorch and takes seconds.
    """
    epsilons = {}
    # A run's ε includes that of the run which it continues, so the earlier run is not added again.
    continued = set()
    for run in runs:
        tally = read_tally(store, run)
        if tally is None or tally.epsilon is None:
            return None
        epsilons[run] = tally.epsilon
        continued.add(tally.continues)
    return sum(epsilons[run] for run in sorted(runs - continued))


def unlimited(job: LocalJob) -> Message | None:
    """Return a warning if later versions of a private job would each spend more ε, without a new
    approval and without a limit.
    """
    board = job.board
    posted = job.posted
    if posted is None or not posted.job.privacy.active or job.config.privacy.epsilon:
        return None
    # A job that trains on a public data set needs no warning. `private_data` is about the owner's
    # own data, not about differential privacy. A user's training script may read any data.
    if not (board.private_data(posted.job) or posted.job.trains_script):
        return None
    # No warning if the owner is asked about each version. `approval.kind` is set if the owner has
    # approved later versions in advance.
    if board.approve != "never" and not (board.approval.kind and board.is_approved(posted)):
        return None
    warning = (
        f"each later version of this job spends another ε = {posted.job.privacy.epsilon:g} on your"
        " records without a question, and you have set no limit"
    )
    return Message(
        warning, Remedy(LIMIT.format(file=board.limits.file), page=f"{ASK_OPERATOR} to set one")
    )
