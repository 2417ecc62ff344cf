"""Finds the neighbours whose changes no longer get into this peer's model, whatever the cause.

A neighbour is *lost* if the job's graph makes it a partner, it trains or has been mixed before, and
the last MIN_EXCHANGES exchanges went without it. Where partners alternate or exchange in the
background, a healthy one is often absent for that long, so no neighbour counts as lost there.
"""

from __future__ import annotations

from daemon.job.life import State
from daemon.job.monitors.monitor import Verdict
from daemon.job.state.attendance import mixed_partners
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.round_result import RoundResult
from learner.job.plans import has_steady_partners
from learner.job.settings import Job

MIN_EXCHANGES = 5  # a broken link or a restart often costs a partner two or three


class LostPartners:
    """Keeps `Health.lost_partners` up to date. The headline names them, so it gives no warning."""

    def __init__(self, local: LocalPeer, job: Job) -> None:
        self._local = local
        self._job = job
        # By partner: how many successive exchanges went without it.
        self._missed: dict[str, int] = {}

    def add(self, result: RoundResult) -> Verdict:
        if result.is_restored or not has_steady_partners(self._job):
            return Verdict()
        local = self._local
        graph = local.overlay.graph
        # Slow connections have their own finding.
        present = mixed_partners(result, self._job) | set(result.slow_peers)
        absent = graph.mixing(graph.me, result.round - 1).keys() - present
        self._missed = dict.fromkeys(present, 0) | {
            peer: self._missed.get(peer, 0) + 1
            for peer in absent
            if (peer in self._missed or self._trains(peer))
            and not (result.plan and peer in (result.weights or ()))  # idle in a sliced exchange
            and not self._is_idle(peer, result.round)
        }
        local.progress.health.lost_partners = frozenset(
            peer for peer, missed in self._missed.items() if missed >= MIN_EXCHANGES
        )
        return Verdict()

    def _is_idle(self, peer: str, number: int) -> bool:
        """Whether a partner has said that it has no change, as when its privacy budget is spent."""
        note = self._local.view.announced(peer, number)
        state = self._local.view.state(peer)
        return (note is not None and note.lag > 0) or (state is not None and state.is_spent)

    def _trains(self, peer: str) -> bool:
        state = self._local.view.state(peer)
        if state is None or state.run != self._local.progress.run:
            return False
        return state.life is State.TRAINING
