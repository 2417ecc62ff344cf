"""Measures how long this peer waits for which peers, so that the status can name the slow ones.

A round waits first for a partner to finish training, and then for the transfer. This module does no
I/O; the time is an argument.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from statistics import median_low

KEPT_ROUNDS = 20
# A wait for other peers' training is long if it takes more than LARGE_FRACTION of its round. One
# long wait may be an accident. So the others count as slower only if at least the fraction USUAL of
# the last JUDGED_ROUNDS rounds had one. There must also be MIN_ROUNDS such waits, of MIN_LOST_S in
# total, which excludes the jitter of very short rounds.
LARGE_FRACTION = 1 / 3
USUAL = 0.75
JUDGED_ROUNDS = 8
MIN_ROUNDS = 3
MIN_LOST_S = 1.0


@dataclass(frozen=True, slots=True)
class _Round:
    round_s: float
    wait_s: float  # the whole wait, for partners' training and for transfers
    by_peer: dict[str, float]  # the seconds spent waiting for each peer's training
    is_whole: bool  # no partner was missing


class Waits:
    """The current wait, and those of the last rounds."""

    def __init__(self) -> None:
        self.awaited: tuple[str, ...] = ()  # the members for whose work this peer waits now
        self.since = 0.0  # when that wait began
        self._changed_at = 0.0  # when `awaited` was last set
        self._by_peer: defaultdict[str, float] = defaultdict(float)  # in the current round
        self._rounds: deque[_Round] = deque(maxlen=KEPT_ROUNDS)

    def wait_for(self, peers: Collection[str], now: float) -> None:
        """Record that this peer waits for `peers` from `now` on. The waiting time is divided
        equally among them. An empty collection ends the wait.
        """
        for peer in self.awaited:
            if now > self._changed_at:
                self._by_peer[peer] += (now - self._changed_at) / len(self.awaited)
        if not self.awaited:
            self.since = now
        self.awaited = tuple(sorted(peers))
        self._changed_at = now

    def add_wait(self, began: float, ready_at: Mapping[str, float]) -> None:
        """Replay a wait that is known only afterwards, as in a secure sum. `ready_at` has the time
        at which each peer finished its training.
        """
        for now in [began, *sorted(time for time in ready_at.values() if time > began)]:
            self.wait_for([peer for peer, time in ready_at.items() if time > now], now)

    def begin_round(self) -> None:
        """Forget the waits that belong to no complete round."""
        self._by_peer.clear()

    def end_round(
        self, round_s: float, wait_s: float, *, is_whole: bool, overlap_s: float = 0.0
    ) -> float:
        """Record a completed round, and return the time lost to other peers' training.

        `overlap_s` is the part of the wait in which this peer took steps, which is not lost. The
        other arguments are as in `_Round`.
        """
        lost_fraction = 1 - overlap_s / wait_s if wait_s else 1.0
        by_peer = {peer: lost_fraction * seconds for peer, seconds in self._by_peer.items()}
        if round_s > 0:
            self._rounds.append(_Round(round_s, lost_fraction * wait_s, by_peer, is_whole))
        return sum(by_peer.values())

    @property
    def usual_round_s(self) -> float:
        """The median duration of the last rounds, without waits for partners that never came; 0
        before the first round. A mean would be distorted for long by a first round that compiled
        the model.
        """
        durations_s = [
            round.round_s if round.is_whole else round.round_s - round.wait_s
            for round in self._rounds
        ]
        return median_low(durations_s) if durations_s else 0.0

    @property
    def share(self) -> float | None:
        """The fraction of the last rounds' time that was spent waiting; None without a round."""
        if not self._rounds:
            return None
        return min(1.0, sum(round.wait_s for round in self._rounds) / self._total_s)

    def shares_by_peer(self) -> dict[str, float]:
        """Return the fraction of the last rounds' time that was spent waiting for each peer's
        training, the largest first.
        """
        shares: defaultdict[str, float] = defaultdict(float)
        for round in self._rounds:
            for peer, seconds in round.by_peer.items():
                shares[peer] += seconds / self._total_s
        largest_first = sorted(shares, key=lambda peer: -shares[peer])
        return {peer: shares[peer] for peer in largest_first}

    @property
    def are_others_slower(self) -> bool:
        """Whether most rounds lose much time to other peers' training."""
        judged = list(self._rounds)[-JUDGED_ROUNDS:]
        lost_s = []
        for round in judged:
            seconds = sum(round.by_peer.values())
            if seconds > LARGE_FRACTION * round.round_s:
                lost_s.append(seconds)
        is_usual = len(lost_s) >= max(MIN_ROUNDS, USUAL * len(judged))
        return is_usual and sum(lost_s) >= MIN_LOST_S

    @property
    def _total_s(self) -> float:
        return sum(round.round_s for round in self._rounds)
