"""Passes each round's result to all monitors of a run, and collects their warnings for the owner.

A warning stays until its reason ends. It is reported as an event once each time it begins.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from dataclasses import asdict

from daemon.job.monitors.collapse import COLLAPSED, Collapse
from daemon.job.monitors.constant_answer import NO_BETTER, ConstantAnswer
from daemon.job.monitors.convergence import Convergence
from daemon.job.monitors.decline import WORSE, Decline
from daemon.job.monitors.early_end import Patience
from daemon.job.monitors.final_figures import FinalFigures
from daemon.job.monitors.lost_partners import LostPartners
from daemon.job.monitors.monitor import Monitor, Verdict
from daemon.job.monitors.pace import ALONE, LINE, WORK, Pace
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.metric_drops import DROPS_KEY, decode_drops, encode_drops, metrics_of
from daemon.job.state.round_result import RoundResult
from gossipd.messages import NO_MESSAGE, Message
from learner.job.reasons import SLOW_LINE, SLOW_WORK, joined
from learner.job.settings import Job
from learner.protocol.messages import Configured, Scores

# The reason code that tells the leader why this peer is slow, by the kind of this peer's warning.
SLOW = {LINE: SLOW_LINE, WORK: SLOW_WORK}
# The store's key for the scores of a script's final model.
STORED = "last_scores"


class Monitors:
    """The monitors of one run. It keeps their warnings in `Progress`."""

    def __init__(
        self,
        local: LocalPeer,
        *,
        job: Job,
        configured: Configured,
        history: Sequence[RoundResult],
        privacy_warning: Callable[[], Message],
    ) -> None:
        """`history` has the run's last stored rounds, the oldest first. `privacy_warning` returns
        the current warning about the privacy budget.
        """
        self._local = local
        self._privacy_warning = privacy_warning
        self._trains_script = job.trains_script
        self._warnings: dict[str, Message] = {}  # the current warnings, by kind
        self.stop = False  # whether a monitor has ended the training
        self._pace = Pace(
            job,
            configured.message_bytes,
            local.progress.leader_name,
            has_partners=local.trainers.count_others() > 0,
        )
        can_evaluate = job.trains_script or configured.test_samples > 0
        self._constant = ConstantAnswer(job, has_held_out=configured.test_samples > 0)
        drops = decode_drops(local.store.get(DROPS_KEY), local.progress.run)
        local.progress.health.drops = drops
        self._collapse = Collapse(
            job, drops, data_since=configured.data_since, loaded_round=configured.round
        )
        self.final_figures = FinalFigures(local, job, configured.revision)
        self._monitors: list[Monitor] = [
            self.final_figures,
            self._collapse,
            self._constant,
            Decline(configured.test_samples),
            self._pace,
            LostPartners(local, job),
            Patience(local, job.training, can_evaluate=can_evaluate),
            Convergence(job.training, local.report),
        ]
        # Replay the stored rounds, so that the monitors continue where they were before a restart.
        for result in history:
            self._add(result)
        if configured.device_warning:
            self.warn("device", configured.device_warning)
        if configured.lacks_room:
            self.warn("room", Message(configured.needs))
        elif configured.needs:
            local.report("train.needs", {"reason": configured.needs})
        self._show()

    def add(self, result: RoundResult) -> None:
        self._add(result)
        self._show()

    def _add(self, result: RoundResult) -> None:
        self.stop = False
        for monitor in self._monitors:
            self._apply(monitor.add(result), result)

    def _apply(self, verdict: Verdict, result: RoundResult) -> None:
        """Apply a monitor's verdict, and report each warning that begins."""
        self.stop |= verdict.stop
        for kind, reason in verdict.warnings.items():
            if not reason:  # an empty message ends the warning of this kind
                self.end_warning(kind)
                continue
            # A replayed round causes no second event.
            if kind not in self._warnings and not result.is_restored:
                self._report(kind, reason, result.round)
            self._warnings[kind] = reason

    def on_finished(self, last: Scores | None) -> None:
        """Let the monitors judge the final model. `last` has its scores, or is None if they are not
        known.
        """
        progress = self._local.progress
        if self._trains_script:
            last = self._store_or_recall(last or self._constant.scores)
        result = RoundResult(progress.position.round)
        self._apply(self._constant.end(last), result)
        self._apply(self._collapse.end(result.round, metrics_of(progress.results.metrics)), result)
        self._show()

    def _store_or_recall(self, scores: Scores | None) -> Scores | None:
        """Store and return the `scores` of a script's final model. Without `scores`, return those
        that are stored for this model, if any: after a restart, the script is not there to evaluate
        again.
        """
        local = self._local
        model_key = [local.progress.run, local.progress.position.round]
        if scores is not None:
            local.remember({STORED: json.dumps([model_key, asdict(scores)])})
            return scores
        # The store has [model_key, scores]. The default, [null], matches no model.
        stored_model, *stored_scores = json.loads(local.store.get(STORED, "[null]"))
        return Scores(**stored_scores[0]) if stored_model == model_key else None

    # Warnings that do not come from a round's result. The status shows them after the next round.

    def warn(self, kind: str, reason: Message) -> bool:
        """Set a warning, and report it if its text is new. Returns whether the text is new."""
        if self._warnings.get(kind) == reason:
            return False
        self._warnings[kind] = reason
        self._report(kind, reason, self._local.progress.position.round)
        return True

    def end_warning(self, kind: str) -> None:
        self._warnings.pop(kind, None)

    # Whether the run ends without the other peers.

    @property
    def is_alone(self) -> bool:
        """Whether this peer mixed with no other peer in the last rounds, although there are
        some."""
        return self._pace.is_alone

    @property
    def alone_rounds(self) -> int:
        """In how many of the last rounds this peer mixed with no other peer."""
        return self._pace.alone_rounds

    @property
    def alone_warning(self) -> Message:
        """Why this peer is alone, empty if it is not."""
        return self._warnings.get(ALONE, NO_MESSAGE)

    def forget_rounds_alone(self) -> None:
        """Reset the count of rounds alone, because the end of the run has shown that the other
        peers were there.
        """
        self._pace.alone_rounds = 0

    def on_merged(self) -> None:
        """End the warning about being alone. The merge has averaged this peer's model with the
        others, even if no round did.
        """
        self.forget_rounds_alone()
        self.end_warning(ALONE)
        self._show()

    def _report(self, kind: str, reason: Message, number: int) -> None:
        self._local.report("train.warning", {"kind": kind, "round": number, "reason": str(reason)})

    def _show(self) -> None:
        """Copy the monitors' findings into `Progress.health`, with the most important warning
        first. Also store the drops of metrics, so that a collapse is known after a restart."""
        progress = self._local.progress
        progress.health.worse = self._warnings.get(WORSE, NO_MESSAGE)
        # How the model compares with the constant answer.
        progress.health.own_standing = self._constant.standing
        progress.health.own_shortfall = self._constant.shortfall
        if progress.health.drops != self._collapse.drops:
            progress.health.drops = self._collapse.drops
            self._local.remember({DROPS_KEY: encode_drops(self._collapse.drops, progress.run)})
        most_important = [
            self._warnings.get(COLLAPSED, NO_MESSAGE),
            self._privacy_warning(),
            self._warnings.get(NO_BETTER, NO_MESSAGE),
            progress.health.worse,
        ]
        others = [
            text
            for kind, text in self._warnings.items()
            if kind not in (COLLAPSED, NO_BETTER, WORSE)
        ]
        progress.health.own_warnings = [*filter(None, [*most_important, *others])]
        progress.health.is_harmed = self._constant.is_harmed
        progress.health.alone_rounds = self.alone_rounds
        slow = joined([SLOW[kind] for kind in self._warnings if kind in SLOW])
        if progress.health.slow != slow:
            progress.health.slow = slow
            self._local.touch()
