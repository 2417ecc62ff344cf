"""Counts in how many rounds an owner has taken part in a run, from what was mixed. Without I/O.

An owner takes part in a round if a partner mixes its change. Only the partner knows that. So each
member logs whom it has mixed (`mixed_rounds`), and the logs together give the count. This holds on
any graph, and also for an owner that is gone: its partners' logs name it.

Rules kept here:
- a partner without a log is taken to have mixed each member that has mixed it;
- where partners alternate or exchange in the background, an exchange carries the steps of several
  rounds. There a log names the neighbours, for as long as exchanges with any of them succeed;
- if no other owner has taken part throughout, the run is that of its `main_trainer`, whose rounds
  without a partner count too: a partner that came late has begun with their model.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from daemon.job.state.mixed_rounds import MixedRounds, Ranges
from daemon.job.state.round_result import RoundResult
from learner.job.references import is_code_reference
from learner.job.settings import Job


@dataclass(frozen=True, slots=True)
class Rounds:
    """How much a member has trained in a run, by its own report.

    - `trained`: the number of rounds in which it took steps. This is a lower bound until
      `has_ended` is true.
    - `alone`: in how many of these rounds no partner used its update; None if that is not known.
    - `has_ended`: false while the member's last statement is not final.
    """

    trained: int
    alone: int | None
    has_ended: bool


def mixed_partners(result: RoundResult, job: Job) -> set[str]:
    """Return the partners whose changes a round has mixed into this peer's model."""
    weights = result.weights or {}
    # The weight 0 marks a partner that was idle, or whose values were not finite. But a robust rule
    # or an algorithm that chooses the weights may give it to a healthy partner too.
    chooses_weights = (
        job.robust.active
        or job.algorithm.weighting == "quality"
        or is_code_reference(job.algorithm.name)
    )
    return {peer for peer, weight in weights.items() if weight or chooses_weights}


def rounds_taken_part(
    owner: str, report: Rounds, logs: Mapping[str, MixedRounds], *, is_steady: bool, active: int
) -> int:
    """Count the rounds of `owner`, which is named as in the `logs` of the members.

    `is_steady` is true if the job has the same partners in every round. `active` is the number of
    the run's rounds in which the owner has not said that it is idle: it may be logged in those too.
    """
    own_log = logs.get(owner, {})
    by_partners = [log.get(owner, []) for log in logs.values()]
    without_log = [ranges for partner, ranges in own_log.items() if partner not in logs]
    confirmed = _count([*by_partners, *without_log])
    # If no log names an owner that is gone, its partners are gone too, or have posted none.
    if not report.has_ended:
        return min(confirmed, active) or report.trained
    # A log lacks the rounds that an older release has trained, and a report those between two
    # exchanges. So take the larger count.
    logged = _count(own_log.values())
    claimed = max(logged, report.trained - (report.alone or 0))
    if is_steady:
        denied = max(0, logged - confirmed)
        return min(report.trained, claimed - denied)
    # A slow owner has fewer rounds than its partners, and yet takes part in all of theirs.
    claimed = min(report.trained, claimed) if owner in logs else report.trained
    lost = report.trained - claimed
    return max(claimed, min(confirmed, active) - lost)


def main_trainer(reports: Mapping[str, Rounds], *, last_round: int) -> str:
    """Return the member that has trained more of the run's rounds than any other; '' in a tie."""
    trained = {member: min(report.trained, last_round) for member, report in reports.items()}
    most_rounds = max(trained.values(), default=0)
    members = [member for member in trained if trained[member] == most_rounds]
    return members[0] if len(members) == 1 else ""


def _count(logged: Iterable[Ranges]) -> int:
    """Count the rounds that lie in any of the ranges."""
    count = 0
    counted_until = 0
    for first, last in sorted(pair for ranges in logged for pair in ranges):
        count += max(0, last - max(first - 1, counted_until))
        counted_until = max(counted_until, last)
    return count
