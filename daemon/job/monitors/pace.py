"""Warns the owner if this peer mixes with no other peer, or is slower than its neighbours.

Each warning has measurements and a remedy.

Rules kept here:
- only successive rounds count, because single rounds are often slow or without partners;
- a peer is alone only if it has, or had, other peers to mix with: the single peer of a network
  trains without a warning.
"""

from __future__ import annotations

from dataclasses import dataclass

from daemon.job.monitors.monitor import Verdict
from daemon.job.state.round_result import RoundResult
from gossipd.messages import NO_MESSAGE, Message, Remedy
from learner.job.combinations import allows_clock
from learner.job.pace import MAX_SCALE
from learner.job.plans import may_plan_turns
from learner.job.settings import Job

# Warn after this many successive rounds without another peer's model. If an exchange takes several
# rounds, warn only after the time of EXCHANGES such exchanges.
ALONE_ROUNDS = 5
EXCHANGES = 3
# Warn after this many successive rounds in which the neighbours waited for this peer.
LATE_ROUNDS = 5
# The number of stored rounds that are read after a restart.
REMEMBERED_ROUNDS = 1000
# The neighbours wait for this peer if they finish their steps earlier by more than this fraction of
# this peer's time for its steps, and by more than LATE_S.
LATE_FRACTION = 0.5
LATE_S = 2.0

ALONE = "alone"
LINE = "slow line"
WORK = "slow work"
FEW_STEPS = "few steps"
TELL_LEADER = "Tell the founder, who can change how the study trains"


@dataclass(slots=True)
class Pace:
    """Watches whether this peer keeps up with its neighbours."""

    job: Job
    message_bytes: int
    leader_name: str = ""  # the name of the leader, who can change the job; '' if it is this peer
    has_partners: bool = False  # whether the network has, or had in this run, other training peers
    alone_rounds: int = 0  # successive rounds without another peer's model, up to the last one
    _late_rounds: int = 0
    # With rounds by the clock: the successive rounds in which the update's scale reached MAX_SCALE.
    _capped_rounds: int = 0
    # The number of rounds between the last two rounds that had another peer's model.
    _rounds_between: int = 0
    _exchange_rounds: float = 0.0  # the duration of an exchange over a slow connection, in rounds

    @property
    def is_alone(self) -> bool:
        """Whether the last rounds, or all rounds of a short job, mixed with no other peer."""
        min_rounds = max(ALONE_ROUNDS, EXCHANGES * self._exchange_rounds)
        rounds = self.job.training.rounds  # 0 if the run only evaluates
        return self.has_partners and 0 < min(min_rounds, rounds) <= self.alone_rounds

    def add(self, result: RoundResult) -> Verdict:
        self._count_alone(result)
        # A round that is replayed after a restart has no times, so only being alone is checked.
        if result.is_restored:
            # A background exchange has ended. Assume that it began when the previous one ended.
            if result.exchanged:
                self._exchange_rounds = max(self._exchange_rounds, self._rounds_between)
            return Verdict({ALONE: self._alone_reason(result) if self.is_alone else NO_MESSAGE})
        local_s = result.local_s or 0.0
        early_s = result.early_s  # how much earlier half of the partners finished their steps
        self._exchange_rounds = result.exchange_s / (result.round_s or 1.0)
        # This peer's steps can explain at most `local_s` of its delay. The rest is due to its line.
        is_late = min(early_s, local_s) > max(LATE_S, LATE_FRACTION * local_s)
        self._late_rounds = self._late_rounds + 1 if is_late else 0
        # In rounds by the clock, a peer with few steps scales its update up, by at most
        # MAX_SCALE. At that limit, its records count less than those of the others.
        is_capped = (result.step_scale or 0.0) >= MAX_SCALE
        self._capped_rounds = self._capped_rounds + 1 if is_capped else 0
        reasons = {
            ALONE: self._alone_reason(result) if self.is_alone else NO_MESSAGE,
            LINE: self._line_reason(result),
            WORK: self._work_reason(local_s, early_s)
            if self._late_rounds >= LATE_ROUNDS
            else NO_MESSAGE,
        }
        if self.job.training.round_s:
            is_due = self._capped_rounds >= LATE_ROUNDS
            reasons[FEW_STEPS] = self._steps_reason(result) if is_due else NO_MESSAGE
        return Verdict(reasons)

    def _count_alone(self, result: RoundResult) -> None:
        self.has_partners |= result.has_others or bool(result.mixed)
        # `mixed` is the number of other peers' models in the round; None if it was not measured.
        if result.mixed:
            self._rounds_between = self.alone_rounds
            self.alone_rounds = 0
        elif result.mixed is not None and not result.sits_out:
            self.alone_rounds += 1

    @property
    def _remedy_prefix(self) -> str:
        """The words before a suggested setting. Only the leader can change the job, so the other
        owners read that the leader gets this advice."""
        return (
            f"{self.leader_name}, who submitted the job, is told to use"
            if self.leader_name
            else "Use"
        )

    @property
    def _has_fragments(self) -> bool:
        return self.job.gossip.fragments > 1

    @property
    def _obstacle(self) -> str:
        """The setting that prevents exchanges over several rounds, if the job cannot have them."""
        if self.job.robust.active:
            return "robust rules"
        return "gossip.fragments" if self._has_fragments else self.job.algorithm.name

    def _alone_reason(self, result: RoundResult) -> Message:
        are_all_slow = bool(result.slow) and result.slow == result.neighbours
        if result.neighbours == 0:
            remedy = Remedy(
                "no neighbour trains this job: see gossipctl members and train status",
                page="no other site in reach trains: see the members under Operations",
            )
        elif are_all_slow and not self.job.exchanges_over_rounds:
            cause = "the connections to all neighbours are too slow for a round"
            change = "more gossip.fragments" if self._has_fragments else "dpsgd or qg-dsgdm"
            remedy = Remedy(
                f"{cause}, and {self._obstacle} cannot exchange over several rounds: use {change},"
                " more training.local_steps, or a smaller model",
                page=f"{cause}. {TELL_LEADER}",
            )
        else:
            remedy = Remedy(
                "their models do not arrive: see gossipctl events, and check the network",
                page="their models do not arrive: check the network",
            )
        return Message(
            f"ALONE: the last {self.alone_rounds} rounds mixed with no other peer",
            remedy,
            page=f"the last {self.alone_rounds} rounds mixed with no other site",
        )

    def _line_reason(self, result: RoundResult) -> Message:
        """Word a warning if the connections to most neighbours are too slow for a round."""
        slow = result.slow or 0  # the number of slow connections
        neighbours = result.neighbours or 0
        exchange_s = result.exchange_s
        if not slow or 2 * slow <= neighbours:
            return NO_MESSAGE
        # The job already compresses its messages, so they have no fixed size and there is no
        # further remedy.
        if result.plan is not None:
            return Message(
                f"the connection to {slow} of {neighbours} neighbours is too slow for a round, even"
                " for compressed messages",
                "rounds go on without them, until the line is faster",
            )
        duration = f" takes {exchange_s:.0f} s" if exchange_s else " takes longer than a round"
        effect = (
            "it exchanges with one neighbour at a time, over several rounds"
            if self.job.exchanges_over_rounds
            else f"with {self._obstacle} it does not mix with them"
        )
        remedy = " more gossip.fragments," if self._has_fragments else ""
        return Message(
            f"the connection to {slow} of {neighbours} neighbours is too slow for a round: a"
            f" message of {self.message_bytes / 1e6:.1f} MB{duration}",
            Remedy(
                f"{effect}. {self._remedy_prefix}{remedy} more training.local_steps per round,"
                " or a smaller model",
                page=TELL_LEADER,
            ),
        )

    def _work_reason(self, local_s: float, early_s: float) -> Message:
        job = self.job
        if job.training.round_s and job.trains_script:
            remedy = "a longer training.round_s: one step or validation of this script takes longer"
        elif job.training.round_s:  # a single step takes longer than a round
            remedy = "a longer training.round_s, or a smaller training.batch_size"
        # The job could have rounds by the clock. Fewer steps would not help, because a plan would
        # lengthen short rounds again.
        elif allows_clock(job) and may_plan_turns(job):
            remedy = "training.round_s, or a smaller model"
        elif allows_clock(job):
            remedy = "fewer training.local_steps, a smaller model, or training.round_s"
        elif job.privacy.secure_aggregation:  # secure aggregation does not allow the async mode
            remedy = "fewer training.local_steps, or a smaller model"
        else:
            remedy = 'fewer training.local_steps, a smaller model, or training.mode = "async"'
        times = (
            f"its local work takes {local_s:.1f} s, and they finished theirs {early_s:.1f} s"
            " earlier"
        )
        return Message(
            f"the neighbours wait for this peer: {times}.",
            Remedy(f"{self._remedy_prefix} {remedy}", page=TELL_LEADER),
            page=f"the others wait for this site: {times}.",
        )

    def _steps_reason(self, result: RoundResult) -> Message:
        problem = Message(
            "records count less than those of others: it manages too few steps in a round"
            f" ({result.steps}) to scale them to the common {result.effective_steps}.",
            Remedy(
                f"{self._remedy_prefix} fixed training.local_steps in place of training.round_s",
                page=TELL_LEADER,
            ),
        )
        return problem.prefixed("this peer's ", page="this site's ")
