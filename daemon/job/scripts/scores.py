"""Show all members this peer's scores of each run's final model, if its owner has chosen that.

Rules kept here:
- nothing is shown of a private job, and no figure of too few records (`gossipd.tasks.withholding`);
- after a change of the data, the number of held-out records must differ enough from those that were
  shown for a run of the same name. Otherwise a subtraction could tell about the few.
  gossipd does not see a script's data, so it cannot notice a change that keeps their number;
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

SHOWN_BEFORE = "scores shown before"  # in the store: pairs of a run's name and its held-out groups
MAX_REMEMBERED = 200  # pairs; overflow rule: the oldest is forgotten
PRIVATE = "the job is private, and scores tell something about the records that it protects"
NO_SCORES = "this run has no scores of its final model; pass `evaluate` to gossipd.attach"
NEAR_COUNT = (
    "you have shown scores of {} held-out records or groups, and these are of {}. The difference"
    f" could tell about fewer than {{}} ({SETTING})"
)


class SharedScores:
    """Posts the scores of one job's current run. All its state is in the store."""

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
        """Show the finished run's scores if they may leave, and else take them back. Returns why
        they are withheld against the owner's choice, or ''."""
        local = self._local
        run = local.progress.run
        outcome = local.run_table.outcome_of(run)
        scores = None
        reason = ""
        if self.is_allowed and outcome is not None and outcome.shared_sha256:
            metrics, reason = self._what_may_leave(job, outcome)
            if metrics:
                self._remember((job.experiment.run, outcome.counts[0] if outcome.counts else 0))
                scores = Scores(outcome.shared_sha256, outcome.last.get("records", 0), metrics)
        if reason:
            reason = f"the others do not get your scores: {reason}"
            local.report("share.withheld", {"what": SCORES.name, "reason": reason})
        self._notices.publish(SCORES, scores, run=run, at_once=True)
        return reason

    def _what_may_leave(self, job: Job, outcome: Outcome) -> tuple[dict[str, float], str]:
        """Return some scores, or why there are none."""
        if job.privacy.active:
            return {}, PRIVATE
        evaluated = outcome.last.get("figures", {})
        if not (names := list(outcome.scores)):
            return {}, NO_SCORES
        least = self._local.min_records
        groups, *of_classes = outcome.counts or (0,)
        for name, before in self._shown_before():
            if name == job.experiment.run and before and 0 < abs(groups - before) < least:
                return {}, NEAR_COUNT.format(before, groups, least)
        # Of two classes, also a mean over all records tells how rare one of them is. The records
        # behind a figure of `peer.report` are not known.
        objections = {
            name: why_withheld(
                "" if len(of_classes) == 2 else name,
                least,
                groups if name in evaluated else 0,
                of_classes,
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
