"""Sends all members this peer's scores for each run, if its owner has chosen to show them.

Rules kept here:
- a private job shows nothing. No job shows a score that was computed from too few records
  (`gossipd.tasks.withholding`);
- after a change of the data, the number of held-out records must differ enough from the numbers
  behind earlier scores of a run with the same name. Otherwise, subtracting the scores could reveal
  something about the few records that differ. gossipd does not see a script's data, so it cannot
  notice a change that keeps the number of records;
- the consent holds for later runs, until the owner takes it back or withdraws.
"""

from __future__ import annotations

import json
from collections.abc import Sequence

from daemon.job.posting.notices import Notices
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.notice_values import MAX_SCORES, Scores
from daemon.job.state.run_table import SHOWS_SCORES, Outcome
from daemon.job.state.topics import SCORES
from gossipd.tasks.withholding import SETTING, why_withheld
from learner.job.settings import Job

# The store's key for the scores shown so far, as pairs of a run's name and its number of held-out
# groups of records.
SHOWN_BEFORE = "scores shown before"
MAX_REMEMBERED = 200  # overflow rule: the oldest pair is forgotten
PRIVATE = "the job is private, and scores tell something about the records that it protects"
NO_SCORES = "this run has no scores of its final model; pass `evaluate` to gossipd.attach"
NEAR_COUNT = (
    "you have shown scores of {} held-out records or groups, and these are of {}. The difference"
    f" could tell about fewer than {{}} ({SETTING})"
)


class SharedScores:
    """Publishes the scores of one job's current run. All its state is in the store."""

    def __init__(self, local: LocalPeer, notices: Notices) -> None:
        self._local = local
        self._notices = notices

    @property
    def is_allowed(self) -> bool:
        """Whether the owner shows its scores."""
        return bool(self._local.store.get(SHOWS_SCORES))

    def allow(self, *, is_allowed: bool) -> None:
        """Store the owner's choice, which `post` applies. Raises StoreFailed."""
        self._local.store.put({SHOWS_SCORES: "yes" if is_allowed else ""})

    def post(self, job: Job) -> str:
        """Publish the finished run's scores if that is allowed; otherwise withdraw them.

        Returns why the scores are withheld although the owner has chosen to show them, or ''.
        """
        local = self._local
        run = local.progress.run
        outcome = local.run_table.outcome_of(run)
        scores = None
        reason = ""
        # Scores name their model by `shared_sha256`, the digest of the weights that peers exchange.
        if self.is_allowed and outcome is not None and outcome.shared_sha256:
            metrics, reason = self._what_may_leave(job, outcome)
            if metrics:
                groups = outcome.counts[0] if outcome.counts else 0
                remember_shown(local, job, groups)
                scores = Scores(outcome.shared_sha256, outcome.last.get("records", 0), metrics)
        if reason:
            reason = f"the others do not get your scores: {reason}"
            local.report("share.withheld", {"what": SCORES.name, "reason": reason})
        self._notices.publish(SCORES, scores, run=run, at_once=True)
        return reason

    def _what_may_leave(self, job: Job, outcome: Outcome) -> tuple[dict[str, float], str]:
        """Return the scores that may be shown, and the reason if there are none."""
        if job.privacy.active:
            return {}, PRIVATE
        evaluated = outcome.last.get("figures", {})  # the metrics of the final evaluation
        if not (names := list(outcome.scores)):
            return {}, NO_SCORES
        # The number of held-out groups of records, in all and in each class.
        counts = outcome.counts or (0,)
        if reason := _why_too_near(self._local, job, counts[0]):
            return {}, reason
        # A metric outside `evaluated` comes from the script's `peer.report`, and its number of
        # groups is unknown (0).
        objections = {
            name: _why_too_few(self._local, name, counts if name in evaluated else (0, *counts[1:]))
            for name in names
        }
        allowed = [name for name in names if not objections[name]][:MAX_SCORES]
        metrics = {name: outcome.metrics[name] for name in allowed}
        return metrics, "" if metrics else objections[names[0]]


def why_not_shown(local: LocalPeer, job: Job, name: str, counts: Sequence[int]) -> str:
    """Say why a score must not leave this peer; '' if it may. `counts` are the numbers of groups of
    records behind it: in all, and then in each class."""
    return _why_too_near(local, job, counts[0]) or _why_too_few(local, name, counts)


def remember_shown(local: LocalPeer, job: Job, groups: int) -> None:
    """Note that a score of so many groups of records leaves this peer."""
    pair = (job.experiment.run, groups)
    if pair not in (pairs := _shown_before(local)):
        local.remember({SHOWN_BEFORE: json.dumps([*pairs, pair][-MAX_REMEMBERED:])})


def _why_too_near(local: LocalPeer, job: Job, groups: int) -> str:
    for run_name, groups_before in _shown_before(local):
        is_near = groups_before and 0 < abs(groups - groups_before) < local.min_records
        if run_name == job.experiment.run and is_near:
            return NEAR_COUNT.format(groups_before, groups, local.min_records)
    return ""


def _why_too_few(local: LocalPeer, name: str, counts: Sequence[int]) -> str:
    groups, *class_counts = counts
    # `why_withheld` requires enough records of each class. By their names, it exempts the means
    # over all records. With two classes, even those tell how rare one class is, so pass no name.
    figure = "" if len(class_counts) == 2 else name
    return str(why_withheld(figure, local.min_records, groups, class_counts))


def _shown_before(local: LocalPeer) -> list[tuple[str, int]]:
    pairs = json.loads(local.store.get(SHOWN_BEFORE, "[]"))
    return [(name, groups) for name, groups in pairs]
