"""Passes each round's result to all monitors of a run, and collects their warnings for the owner. A
monitor watches for one thing, such as a collapse of the model or a slow connection.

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
from daemon.job.monitors.monitor import Monitor, Verdict
from daemon.job.monitors.pace import ALONE, LINE, WORK, Pace
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.metric_drops import DROPS_KEY, decode_drops, encode_drops, metrics_of
from daemon.job.state.round_result import RoundResult
from gossipd.messages import NO_MESSAGE, Message
from learner.job.reasons import SLOW_LINE, SLOW_WORK, joined
from learner.job.settings import Job
from learner.protocol.messages import Configured, Scores

# What the job's author is told about a slow peer, by the kind of its warning.
SLOW = {LINE: SLOW_LINE, WORK: SLOW_WORK}
STORED = "last_scores"


class Monitors:
    """Gives each round's result to every monitor, and keeps their warnings in `Progress`."""

    def __init__(
        self,
        local: LocalPeer,
        *,
        job: Job,
        configured: Configured,
        history: Sequence[RoundResult],
        privacy_warning: Callable[[], Message],
    ) -> None:
        """`history`: the run's last stored rounds, oldest first."""
        self._local = local
        self._privacy_warning = privacy_warning
        self._trains_script = job.trains_script
        self._warnings: dict[str, Message] = {}  # by kind
        self.stop = False  # whether a monitor has ended the training
        self._pace = Pace(
            job,
            configured.message_bytes,
            local.progress.author,
            has_partners=local.trainers.count_others() > 0,
        )
        can_evaluate = job.trains_script or configured.test_samples > 0
        self._constant = ConstantAnswer(job, has_held_out=configured.test_samples > 0)
        drops = decode_drops(local.store.get(DROPS_KEY), local.progress.run)
        local.progress.health.drops = drops
        self._collapse = Collapse(job, drops, data_since=configured.data_since)
        self.final_figures = FinalFigures(local, job)
        self._monitors: list[Monitor] = [
            self.final_figures,
            self._collapse,
            self._constant,
            Decline(configured.test_samples),
            self._pace,
            Patience(local, job.training, can_evaluate=can_evaluate),
            Convergence(job.training, local.report),
        ]
        for result in history:
            self._add(result)
        if configured.device_warning:
            self.warn("device", configured.device_warning)
        self._show()

    def add(self, result: RoundResult) -> None:
        """A round has ended."""
        self._add(result)
        self._show()

    def _add(self, result: RoundResult) -> None:
        self.stop = False
        for monitor in self._monitors:
            self._take(monitor.add(result), result)

    def _take(self, verdict: Verdict, result: RoundResult) -> None:
        self.stop |= verdict.stop
        for kind, reason in verdict.warnings.items():
            if not reason:
                self.end_warning(kind)
                continue
            if kind not in self._warnings and not result.is_restored:
                self._report(kind, reason, result.round)
            self._warnings[kind] = reason

    def on_finished(self, last: Scores | None) -> None:
        """Training has ended. `last` are the scores of its model, if they are known."""
        local = self._local
        progress = self._local.progress
        model = [progress.run, progress.position.round]
        if self._trains_script:  # after a restart, the script is not there to evaluate again
            if (last := last or self._constant.scores) is not None:
                local.remember({STORED: json.dumps([model, asdict(last)])})
            else:
                stored_model, *stored_scores = json.loads(local.store.get(STORED, "[null]"))
                if stored_model == model:
                    last = Scores(**stored_scores[0])
        result = RoundResult(progress.position.round)
        self._take(self._constant.end(last), result)
        self._take(self._collapse.end(result.round, metrics_of(progress.results.metrics)), result)
        self._show()

    # Warnings that do not come from a round's result. The status has them after the next round.

    def warn(self, kind: str, reason: Message) -> bool:
        """Set a warning, and report it if its text is new. Returns whether it is."""
        if self._warnings.get(kind) == reason:
            return False
        self._warnings[kind] = reason
        self._report(kind, reason, self._local.progress.position.round)
        return True

    def end_warning(self, kind: str) -> None:
        """The reason for a warning is gone."""
        self._warnings.pop(kind, None)

    # Whether the run ends without the other peers.

    @property
    def is_alone(self) -> bool:
        """Whether the last rounds mixed with no other peer, although there are some."""
        return self._pace.is_alone

    @property
    def alone_rounds(self) -> int:
        """How many of the last rounds mixed with no other peer."""
        return self._pace.alone_rounds

    @property
    def alone_warning(self) -> Message:
        """Why this peer is alone, empty if it is not."""
        return self._warnings.get(ALONE, NO_MESSAGE)

    def forget_rounds_alone(self) -> None:
        """The end of the run has shown that the other peers were there."""
        self._pace.alone_rounds = 0

    def on_merged(self) -> None:
        """The merge has mixed this peer's model with the others, even if no round did."""
        self.forget_rounds_alone()
        self.end_warning(ALONE)
        self._show()

    def _report(self, kind: str, reason: Message, number: int) -> None:
        self._local.report("train.warning", {"kind": kind, "round": number, "reason": str(reason)})

    def _show(self) -> None:
        """Copy the warnings into `Progress.health`, the most important first, and store a
        collapse."""
        progress = self._local.progress
        progress.health.worse = self._warnings.get(WORSE, NO_MESSAGE)
        progress.health.own_standing = self._constant.standing
        progress.health.own_shortfall = self._constant.shortfall
        if progress.health.drops != self._collapse.drops:
            progress.health.drops = self._collapse.drops
            self._local.remember({DROPS_KEY: encode_drops(self._collapse.drops, progress.run)})
        first = [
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
        progress.health.own_warnings = [*filter(None, [*first, *others])]
        progress.health.is_harmed = self._constant.is_harmed
        progress.health.alone_rounds = self.alone_rounds
        slow = joined([SLOW[kind] for kind in self._warnings if kind in SLOW])
        if progress.health.slow != slow:
            progress.health.slow = slow
            self._local.touch()
