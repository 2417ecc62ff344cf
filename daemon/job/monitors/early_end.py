"""Ends a run early when no peer's model gets better (early stopping, `training.patience`).

Theory of operation. Each peer watches the metric `training.best_by`, usually the loss, on its
choosing half. When the best value is `patience` rounds old, the peer proposes a last round in a
notice: a few rounds later, so that the notice arrives in time. When every training peer has made a
proposal, the latest of the proposed rounds becomes the last round for all. A script with the
argument `best` watches the owners' mean instead (`daemon.job.best`).

Rules kept here:
- a peer whose model improves again withdraws its proposal, unless the last round is decided;
- a peer whose held-out records are too few to split, or below its threshold for small cells,
  *abstains*: it leaves the decision to the others. If all abstain, the job trains all its rounds;
- rounds do not count before BatchNorm's statistics may be fixed, which may raise the scores much;
- all proposals are stored, so that a peer does not continue training after a restart.
"""

from __future__ import annotations

import math
from collections.abc import Mapping

from daemon.job.monitors.choice import Choice
from daemon.job.monitors.monitor import Verdict
from daemon.job.posting.notices import Notices
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.notice_values import ABSTAINS
from daemon.job.state.round_result import RoundResult
from daemon.job.state.topics import END
from gossipd.tasks.withholding import why_withheld
from learner.job.settings import Training

# A notice passes through the network in this time.
NOTICE_SPREAD_S = 3.0
# A proposed last round is at least this many rounds ahead.
MIN_ROUNDS = 2
NO_PROPOSAL = 0  # in place of a proposed last round, while this peer's model still improves
OFF = "off at this peer, because {}. The job ends early only if other peers' models get no better"


class Patience:
    """Notices when this peer's model has stopped improving. Its proposal is kept in
    `progress.ending.ends_at`: a round, ABSTAINS or NO_PROPOSAL.
    """

    def __init__(self, local: LocalPeer, settings: Training, *, can_evaluate: bool) -> None:
        self._local = local
        self._progress = local.progress
        self._patience_rounds = settings.patience
        self._choice = Choice(settings.best_by)  # scores each round; higher is better
        self._begin("" if can_evaluate or not settings.patience else "no records are held out")

    def _begin(self, why_off: str) -> None:
        """Forget the best score and the proposal. `why_off` is why this peer abstains, or ''."""
        self._why_off = why_off
        self._best = -math.inf
        self._best_round = 0
        self._propose(ABSTAINS if why_off else NO_PROPOSAL)
        self._progress.ending.patience_off = OFF.format(why_off) if why_off else ""

    def add(self, result: RoundResult) -> Verdict:
        """Propose a last round, or withdraw the proposal. This stops nothing until all peers agree
        (`EarlyEnd`).
        """
        number = result.round
        choice = self._choice
        if not self._patience_rounds:
            return Verdict()
        if (joint_best := self._progress.results.joint_best) is not None:
            self._follow(result, stale_rounds=joint_best.stale_rounds)
            return Verdict()
        # Begin anew if the scores now come from other records, or if the reason to abstain has
        # changed. `result.choosing` has the metrics on the choosing half. It is None if the round
        # was not evaluated in halves, which gives no new reason to abstain.
        has_choice_changed = choice.see(result)
        why_off = self._why_off if result.choosing is None else self._why_abstain(result.choosing)
        if has_choice_changed or why_off != self._why_off:
            self._begin("" if result.choosing is None else why_off)
        if self._why_off or (score := choice.score(result)) is None:
            return Verdict()
        if score > self._best:
            self._best = score
            self._best_round = number
        self._follow(result, stale_rounds=number - self._best_round)
        return Verdict()

    def _follow(self, result: RoundResult, *, stale_rounds: int) -> None:
        """Propose a last round once the best model is `stale_rounds` old, or else withdraw it."""
        rounds_since_change = result.round - (result.joint_statistics_from or result.earliest_fixed)
        if min(stale_rounds, rounds_since_change) < self._patience_rounds:
            self._propose(NO_PROPOSAL)
        elif self._progress.ending.ends_at in (NO_PROPOSAL, ABSTAINS):
            pace_s = self._progress.results.pace_s  # the duration of a round; 0 while unknown
            spread_rounds = math.ceil(NOTICE_SPREAD_S / pace_s) if pace_s else 0
            # A plan fixes the spans of its turns up to two exchanges in advance, so leave room for
            # two turns.
            planned_rounds = 2 * (result.span - 1)
            self._propose(result.round + max(MIN_ROUNDS, spread_rounds) + planned_rounds)

    def _propose(self, last_round: int) -> None:
        if last_round != self._progress.ending.ends_at:
            self._progress.ending.ends_at = last_round
            self._local.touch()

    def _why_abstain(self, choosing: Mapping[str, float | None]) -> str:
        """Say why this peer must abstain, or '' if it need not.

        A proposal goes to all peers and reveals something about the records. So the threshold for
        small cells applies, which `why_withheld` checks.
        """
        if not choosing:
            return "too few records are held out to choose"
        # None is a metric that is undefined on these records. A missing one is a script's own.
        if choosing.get(self._choice.name, 0.0) is None:
            return f"the records that choose have no {self._choice.name}"
        # The groups of records behind the metric, one for each person.
        groups = int(choosing["groups"] or 0)
        return str(why_withheld(self._choice.name, self._local.min_records, groups))


class EarlyEnd:
    """Agrees with the others on the last round."""

    def __init__(self, local: LocalPeer, notices: Notices) -> None:
        self._local = local
        self._notices = notices

    async def agree(self) -> None:
        """Send this peer's proposal, and set the last round once all agree, until cancelled."""
        local = self._local
        while True:
            # `last_round` is the agreed round, and `ends_at` this peer's proposal; 0 means none.
            progress = local.progress
            if progress.is_ready and not progress.ending.last_round:
                self._notices.publish(END, progress.ending.ends_at or None, run=progress.run)
            if not progress.ending.last_round and (decided := self._decided()):
                progress.ending.last_round = decided
                local.touch()
            await local.news()

    def _decided(self) -> int:
        """Return the agreed last round; 0 while any peer's model still improves, or if all peers
        abstain.
        """
        local = self._local
        members = self._local.overlay.members
        proposals = self._notices.read(END, local.progress.run)
        trainers = {entry.peer_id for entry in members.live() if entry.learner}
        trainers -= local.members.left_out  # these do not train now, so do not wait for them
        if local.overlay.my_id not in proposals or not trainers <= proposals.keys():
            return 0
        # ABSTAINS is below every proposed round, so it is the maximum only if all peers abstain.
        latest = max(proposals.values())
        return 0 if latest == ABSTAINS else latest
