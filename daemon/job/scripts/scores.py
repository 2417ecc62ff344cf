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
                self._remember((job.experiment.run, groups))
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
        min_records = self._local.min_records
        # The number of held-out groups of records, in all and in each class.
        groups, *class_counts = outcome.counts or (0,)
        for run_name, groups_before in self._shown_before():
            is_near = groups_before and 0 < abs(groups - groups_before) < min_records
            if run_name == job.experiment.run and is_near:
                return {}, NEAR_COUNT.format(groups_before, groups, min_records)
        # `why_withheld` requires enough records of each class. By their names, it exempts the means
        # over all records. With two classes, even such a mean tells how rare one class is, so pass
        # no name. A metric outside `evaluated` comes from the script's `peer.report`, and its
        # number of groups is unknown (0).
        objections = {
            name: why_withheld(
                "" if len(class_counts) == 2 else name,
                min_records,
                groups if name in evaluated else 0,
                class_counts,
            )
            for name in names
        }
        allowed = [name for name in names if not objections[name]][:MAX_SCORES]
        metrics = {name: outcome.metrics[name] for name in allowed}
        return metrics, "" if metrics else str(objections[names[0]])

    def _shown_before(self) -> list[tuple[str, int]]:
        pairs = json.loads(self._local.store.get(SHOWN_BEFORE, "[]"))
        return [(name, groups) for name, groups in pairs]

    def _remember(self, pair: tuple[str, int]) -> None:
        if pair not in (pairs := self._shown_before()):
            self._local.remember({SHOWN_BEFORE: json.dumps([*pairs, pair][-MAX_REMEMBERED:])})
