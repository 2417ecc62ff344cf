"""Which sites have a much slower line than the others.

A round compares the transfers of its own partners (`daemon.job.state.waiting`). To a site on a slow
line they all look alike, so it would wait for all of them, and its fast partners would wait for its
next round. Therefore each peer measures its own line, and tells its neighbours.

Without I/O. Rules kept here:
- a line's time is what one message would take with the whole line for itself;
- the best of the last measurements counts: a busy machine or a slow sender only adds time;
- times are kept while a peer is away, so that a return does not begin with a full line. The first
  faster transfer corrects them. A neighbour's time ends when this peer has measured
  KEPT_MEASUREMENTS rounds without it, or blocks it;
- a neighbour that tells no time, as in earlier versions, is neither slow nor fast.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Collection, Iterable

from daemon.job.state.waiting import Transfer, max_duration_s

# One for each round; a guess. With more, a line that has become slow is noticed later. With fewer,
# a line seems slow more often because its senders were busy with other partners.
KEPT_MEASUREMENTS = 30


def line_time_s(transfers: Iterable[Transfer]) -> float:
    """The seconds per message when these transfers together were fastest; 0 if nothing arrived."""
    rates = [
        (one, one.fraction / (one.progress_s - one.began_s))
        for one in transfers
        if one.fraction and one.progress_s > one.began_s
    ]

    def carried(during: Transfer) -> float:
        """Messages that arrived during a transfer, if each came at a steady rate."""
        return sum(
            rate * max(0, min(one.progress_s, during.progress_s) - max(one.began_s, during.began_s))
            for one, rate in rates
        )

    return min(((one.progress_s - one.began_s) / carried(one) for one, _ in rates), default=0.0)


class LineSpeeds:
    """The times of this peer's line and of its neighbours' lines in one run; 0 if unknown."""

    def __init__(self, is_blocked: Callable[[str], bool] = lambda peer: False) -> None:
        self._is_blocked = is_blocked
        self._measured_s: deque[float] = deque(maxlen=KEPT_MEASUREMENTS)
        self._told_s: dict[str, float] = {}
        self._ages = Counter[str]()  # of the neighbours' times, in measured rounds
        self._work_s: deque[float] = deque(maxlen=KEPT_MEASUREMENTS)

    @property
    def own_s(self) -> float:
        """The time of this peer's line."""
        return min(self._measured_s, default=0.0)

    def of(self, peer: str) -> float:
        """The time of a neighbour's line."""
        return self._told_s.get(peer, 0.0)

    def measure(self, transfers: Iterable[Transfer], *, work_s: float) -> None:
        """After a round. `work_s`: its local work, divided by the number of partners."""
        self._work_s.append(work_s)
        if time_s := line_time_s(transfers):
            self._measured_s.append(time_s)
        for peer in list(self._told_s):
            self._ages[peer] += 1
            if self._ages[peer] > KEPT_MEASUREMENTS or self._is_blocked(peer):
                del self._told_s[peer], self._ages[peer]

    def on_told(self, peer: str, time_s: float) -> None:
        """A neighbour has announced a round."""
        if time_s:
            self._told_s[peer] = time_s
            self._ages[peer] = 0

    def is_slow(self, time_s: float) -> bool:
        """Whether a line is much slower than the fastest neighbour's. A median would not do,
        because a fast line seems slow while its senders are slow or busy."""
        fastest_s = min(self._told_s.values(), default=time_s)
        return time_s > max_duration_s([fastest_s], min(self._work_s, default=0.0))

    def slow_ones(self, peers: Collection[str]) -> int:
        """How many of these neighbours have slow lines."""
        return sum(self.is_slow(self.of(peer)) for peer in peers)
