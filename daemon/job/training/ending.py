"""Decides whether a run has had its last round, and why. The `Loop` asks before each round.

Rules kept here:
- a round that a peer repeats without partners (`RoundCounter.repeats`) does not advance the round's
  number, but it uses up one of the job's rounds. Not so if the job needs the partner that has just
  dropped out: the last round waits for its return, like any other;
- a run of training scripts ends when all of them have ended. A member that is interrupted then (it
  is stalled, paused or away, or has lost its script) is awaited for a limited time;
- a peer whose script has ended does not run ahead of the peers that still train. Its rounds take no
  time, so it would use up the job's rounds;
- a peer ends at once if others have finished with a model that would prevail over its own anyway;
- an all-or-nothing run also ends when too few members can still add an update. It would wait for
  ever otherwise: secure aggregation needs a minimum number of updates, and peers with an ended
  script or a spent privacy budget add no update.

`exchange.lockstep` is true in a sync job. `final_models` knows which members have rounds left
(`training()`), and which have done all of them (`done()`).
"""

from __future__ import annotations

import math

import trio

from daemon.job.exchange.interface import Exchange, Setup
from daemon.job.life import State
from daemon.job.monitors.monitors import Monitors
from daemon.job.posting.final_models import FinalModels
from daemon.job.round.counter import RoundCounter
from daemon.job.state.waiting import end_patience_s
from learner.job.merging import why_models_differ

TOO_FEW_UPDATES = (
    "after {} rounds, fewer than {} members could still add an update; the others have finished,"
    " their scripts have ended, or their privacy budgets are spent"
)


class Ending:
    """The conditions on which one run ends at this peer."""

    def __init__(
        self,
        setup: Setup,
        exchange: Exchange,
        *,
        counter: RoundCounter,
        monitors: Monitors,
        final_models: FinalModels,
    ) -> None:
        self._local = setup.local
        self._job = setup.job
        self._exchange = exchange
        self._counter = counter
        self._monitors = monitors
        self._final_models = final_models
        # Since when the merge has waited only for members that could all be Byzantine.
        self._few_awaited_since = math.inf

    def is_due(self) -> bool:
        """Whether no further round follows."""
        # `monitors.stop` is set if the models have converged, and the job says to stop then.
        is_over = self._counter.used_rounds >= self._job.training.rounds or self._monitors.stop
        return is_over or self.is_agreed or self._lacks_updates

    def awaited_by_idle_peer(self) -> set[str]:
        """If this peer's script has ended, return the members that it must wait for before its next
        round. Otherwise the set is empty.
        """
        local = self._local
        if not local.progress.ending.has_script_ended:
            return set()
        # All other scripts have ended too, except at interrupted members, which may return.
        if local.members.others_ended:
            return self._may_return()
        if self._exchange.lockstep and not self._exchange.is_all_or_nothing:
            return self._neighbours_left_behind()
        return set()

    def _neighbours_left_behind(self) -> set[str]:
        """Return the neighbours whose scripts still train, if this peer has run ahead of all of
        them in a sync job. Otherwise the set is empty.
        """
        local = self._local
        own_state = local.train_state()
        not_ended = local.trainers.live_others() - local.members.ended - local.members.left_out
        linked = not_ended & local.overlay.links.keys()
        training = local.view.partners(own_state, linked, lead=math.inf)
        # Do not wait here if a neighbour that still trains is at most `lead` rounds behind. It is
        # then this peer's partner, so the round itself waits for it.
        min_partner_round = own_state.round - self._exchange.lead
        if any(local.view.round_of(peer) >= min_partner_round for peer in training):
            return set()
        # Nor wait if a peer has done all its rounds, because this peer has to follow it to the end.
        is_merging = any(local.view.merging(peer) is not None for peer in linked)
        have_done_rounds = not_ended & self._final_models.done()
        if is_merging or have_done_rounds or local.view.finished(own_state, linked):
            return set()
        # `wanted` adds the neighbours in the topology whose links are down for a moment.
        return linked | (not_ended & local.overlay.graph.wanted)

    def awaited_by_merge(self) -> set[str]:
        """In an async job, return the members that must finish their rounds before the merge
        begins.
        """
        if self._exchange.lockstep or self._is_outvoted:
            return set()
        awaited = self._final_models.training() | self._may_return()
        robust = self._job.robust
        # Byzantine members could delay the merge for ever. So if all awaited members could be
        # Byzantine, wait only for a limited time.
        if robust.active and len(awaited) <= robust.liars:
            now = trio.current_time()
            self._few_awaited_since = min(self._few_awaited_since, now)
            if now > self._few_awaited_since + end_patience_s(self._job, self._local.progress):
                return set()
        return awaited

    def _may_return(self) -> set[str]:
        """Return the members that have rounds left, and were interrupted less than `end_patience_s`
        ago."""
        local = self._local
        earliest = trio.current_time() - end_patience_s(self._job, local.progress)
        recent = {peer for peer, since in local.members.interrupted.items() if since > earliest}
        return recent - self._final_models.done()

    @property
    def reason(self) -> str:
        """Why the run ends before its last round; '' if it does not end early, or if the reason is
        convergence.
        """
        job = self._job
        done = self._local.progress.position.round
        if self._have_scripts_ended:
            if self._local.members.interrupted:
                return f"the training scripts have ended or are interrupted, after {done} rounds"
            return f"all training scripts have ended, after {done} rounds"
        if self.is_early:
            return f"no model has got better for {job.training.patience} rounds"
        if done < job.training.rounds and self._lacks_updates and not self._monitors.stop:
            return TOO_FEW_UPDATES.format(done, job.peers_needed)
        if done < job.training.rounds and self._is_outvoted:
            return "the others have finished meanwhile"
        return ""

    @property
    def is_agreed(self) -> bool:
        """Whether the run ends here because of the group: the peers stop early, all scripts have
        ended, or others have finished with a model that prevails.
        """
        return self.is_early or self._have_scripts_ended or self._is_outvoted

    @property
    def is_early(self) -> bool:
        """Whether this peer stops now for early stopping (`daemon.job.monitors.early_end`).

        In a sync job, all stop at an agreed round. In an async job, peers are in different rounds,
        so each peer stops at once.
        """
        progress = self._local.progress
        last_round = progress.ending.last_round  # 0 while there is no agreement
        has_agreement = last_round > 0
        has_reached_it = progress.position.round >= last_round
        return has_agreement and (has_reached_it or not self._exchange.lockstep)

    @property
    def _have_scripts_ended(self) -> bool:
        local = self._local
        have_ended = local.progress.ending.has_script_ended and local.members.others_ended
        return have_ended and not self._may_return()

    @property
    def _is_outvoted(self) -> bool:
        """Whether others have finished with a model that would prevail, even if all remaining
        members trained all their rounds.

        Models are compared by the sum of the rounds that their members have trained
        (`daemon.job.posting.final_models`).
        """
        local = self._local
        job = self._job
        finished = {
            peer for peer, state in local.view.states().items() if state.life is State.FINISHED
        }
        # No model prevails if no neighbour has finished. Nor does one in jobs whose peers never
        # adopt another final model: those that stop on convergence, are all or nothing, or end with
        # different models by design.
        if not finished or job.training.on_converged == "stop" or self._exchange.is_all_or_nothing:
            return False
        if why_models_differ(job, is_merged=local.ends_with_merge(job)):
            return False
        # By member that has the prevailing model: the rounds that it has trained.
        winners = self._final_models.prevailing()
        tally = local.contribution.tally
        rounds_left = job.training.rounds - local.progress.position.round
        # A competing model gets its highest sum if this peer and all members that still train
        # complete all rounds.
        max_competing_rounds = rounds_left + (tally.rounds if tally else 0)
        max_competing_rounds += job.training.rounds * len(self._final_models.training())
        return sum(winners.values()) > max_competing_rounds and not finished.isdisjoint(winners)

    @property
    def _lacks_updates(self) -> bool:
        """Whether too few members of an all-or-nothing run can still add an update."""
        local = self._local
        if not self._exchange.is_all_or_nothing:
            return False
        if not local.trainers.have_too_few_updates(self._job.peers_needed):
            return False
        # Only the members in the table were counted. Right after a start, the table may still lack
        # members that have trained this run. So end only if it has all members that may return.
        return all(local.overlay.members.get(peer) is not None for peer in self._may_return())
