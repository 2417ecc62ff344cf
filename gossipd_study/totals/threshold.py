"""Decides which threshold for small cells this site brings to the totals of a run.

It is the owner's share.least_records, unless the job asks for a lower one and the owner has
expressly approved that for this run (`board.Approval.lowered_for`).

Rules kept here:
- the decision is stored before the first total, because after a restart the site must repeat the
  same terms. If the owner then takes the approval back, the totals fail;
- only the totals use it. The rule on changed records (`approved_records`) keeps the owner's own.
"""

from __future__ import annotations

from daemon.control.errors import refused
from daemon.job.posting.posted_job import PostedJob
from daemon.job.posting.spreading import LOWERED_KEY
from daemon.job.state.local_peer import LocalPeer
from gossipd.api.approval import LowerThreshold
from gossipd.messages import Message, Remedy
from gossipd_study.totals.integers import TotalFailed
from learner.job.settings import Job
from learner.metadata.totals import asked_threshold, revealed_by_threshold

FIXED_KEY = "totals_threshold"  # in the store: the run whose totals have begun, and LOWER or OWN
LOWER = "lower"
OWN = "own"

REPEAT = Remedy(
    "ask the founder to run: gossipctl job repeat", page="ask the founder to repeat the study"
)
TAKEN_BACK = Message("they began with a lower threshold, which you no longer approve", REPEAT)
TOO_LATE = Message("the totals of this run have begun with your own threshold", REPEAT)


async def threshold_for_totals(local: LocalPeer, job: Job, run: str) -> int:
    """Fix and return this site's threshold for a run. Raises TotalFailed or StoreFailed."""
    asked = asked_threshold(job)
    if not asked:
        return local.min_records
    store = local.store
    is_approved = store.get(LOWERED_KEY) == run
    decision = _fixed(local, run)
    if not decision:
        decision = LOWER if is_approved else OWN
        await store.in_thread(store.put, {FIXED_KEY: f"{run} {decision}"})
    if decision == OWN or local.min_records <= asked:
        return local.min_records
    if not is_approved:
        raise TotalFailed(TAKEN_BACK)
    return asked


def request(local: LocalPeer, posted: PostedJob) -> LowerThreshold | None:
    """Return the `lower_threshold` of job.show."""
    asked = asked_threshold(posted.job)
    if not 0 < asked < local.min_records:
        return None
    return {
        "asked": asked,
        "own": local.min_records,
        "text": revealed_by_threshold(posted.job, local.min_records),
        "is_approved": local.store.get(LOWERED_KEY) == posted.run,
        "is_too_late": _fixed(local, posted.run) == OWN,
    }


def check_approval(local: LocalPeer, posted: PostedJob, least_records: int) -> None:
    """Raise RpcError unless the owner can approve this threshold for the run."""
    if least_records != asked_threshold(posted.job):
        remedy = Remedy("see: gossipctl job approve --full", page="read its terms again")
        text = f"the study does not ask for the threshold {least_records}"
        raise refused(Message(text, remedy))
    lower_threshold = request(local, posted)
    if lower_threshold and lower_threshold["is_too_late"]:
        raise refused(TOO_LATE)


def _fixed(local: LocalPeer, run: str) -> str:
    """Return the decision with which the run's totals have begun, or ''."""
    fixed_run, _, decision = local.store.get(FIXED_KEY).partition(" ")
    return decision if fixed_run == run else ""
