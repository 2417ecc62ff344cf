"""Decides which notice counts if a member has both bound and unbound ones. It has no I/O.

Releases up to 0.6.0 neither make nor forward the signature that binds a notice to its job. So an
unbound notice may be true, as after a downgrade, or a member may have copied it from another job.

The later notice counts, with two exceptions. An unbound notice does not:
- lift a bound withdrawal, or a bound order to stop;
- replace a bound notice about the current run by one about another run.
"""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from daemon.job.state.messages import Notice
from daemon.job.state.topics import ORDER, WITHDRAWAL
from learner.job.reasons import DECLINED, WITHDRAWN

# The texts of orders.
PAUSE = "pause"
STOP = "stop"
GO_ON = "go on"
REMOVE = "remove"

# The notices that halt a peer or a job, by topic and text. A higher number halts it for longer.
HALTS = {WITHDRAWAL.name: {DECLINED: 1, WITHDRAWN: 1}, ORDER.name: {STOP: 1, REMOVE: 2}}
NOT_LIFTED = (
    "a notice of %s would lift %r, but does not count without a signature for this job. If it is"
    " true, upgrade that member and its neighbours, and repeat it (gossipd manual security)"
)


def unbound(notice: Notice) -> Notice:
    """Return a notice as an older release gets it."""
    return replace(notice, job_signature=b"")


def outdates(known: Notice, notice: Notice, run: str) -> bool:
    """Whether `notice` can never count beside `known`, which has the same member and topic. `run`
    is the current run."""
    if _rank(known) < _rank(notice):
        return False
    if known.is_bound:
        return True
    # `known` is unbound, so it may be forbidden to replace a bound notice (see the exceptions
    # above). The earlier `notice` may then still count: if it is bound itself, or if only one of
    # the two is about the current run.
    return not notice.is_bound and (known.run == run) == (notice.run == run)


def prevailing(notices: Collection[Notice], run: str) -> Notice:
    """Of several notices on one topic, return the one that counts. `run` is the current run."""
    bound = max((notice for notice in notices if notice.is_bound), key=_rank, default=None)
    if bound is None:
        return max(notices, key=_rank)
    return max((notice for notice in notices if _may_replace(notice, bound, run)), key=_rank)


def is_halt(notice: Notice) -> bool:
    """Whether a notice is a withdrawal or a stop."""
    return _strictness(notice) > 0


def would_lift(notice: Notice, halt: Notice) -> bool:
    """Whether `notice` would cancel the withdrawal or stop `halt`, if it counted."""
    is_later = notice.run == halt.run and _rank(notice) > _rank(halt)
    return is_later and _strictness(notice) < _strictness(halt)


def _may_replace(notice: Notice, bound: Notice, run: str) -> bool:
    """Whether `notice` counts in place of `bound`, if it is later."""
    if notice == bound:
        return True
    if bound.run in ("", run) and notice.run != bound.run:
        return False
    if is_halt(bound):
        # An equally strict notice must not replace it. That notice is unbound, so any further
        # unbound notice could then lift the halt.
        return _strictness(notice) > _strictness(bound)
    return True


def _strictness(notice: Notice) -> int:
    return HALTS.get(notice.topic, {}).get(notice.text, 0)


def _rank(notice: Notice) -> tuple[int, str, str, bool]:
    """Return a key by which the later of two notices is the greater."""
    return notice.proof.at, notice.peer, notice.text, notice.is_bound
