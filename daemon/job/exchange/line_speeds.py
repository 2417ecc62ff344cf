"""Finds the sites whose *line* (their own internet connection) is much slower than the others'.
Sync rounds do not wait for these sites (`slow_exchanges`).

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
        (transfer, transfer.fraction / (transfer.progress_s - transfer.began_s))
        for transfer in transfers
        if transfer.fraction and transfer.progress_s > transfer.began_s
    ]

    def carried(span: Transfer) -> float:
        """Return how many messages arrived during one transfer, if each came at a steady rate."""
        return sum(
            rate
            * max(
                0,
                min(transfer.progress_s, span.progress_s) - max(transfer.began_s, span.began_s),
            )
            for transfer, rate in rates
        )

    return min(
        ((transfer.progress_s - transfer.began_s) / carried(transfer) for transfer, _ in rates),
        default=0.0,
    )


class LineSpeeds:
    """The times of this peer's line and of its neighbours' lines in one run; 0 if unknown."""

    def __init__(self, is_blocked: Callable[[str], bool] = lambda peer: False) -> None:
        self._is_blocked = is_blocked
        self._measured_s: deque[float] = deque(maxlen=KEPT_MEASUREMENTS)
        self._announced_s: dict[str, float] = {}
        self._ages = Counter[str]()  # of the neighbours' times, in measured rounds
        self._work_s: deque[float] = deque(maxlen=KEPT_MEASUREMENTS)

    @property
    def own_s(self) -> float:
        """The time of this peer's line."""
        return min(self._measured_s, default=0.0)

    def of(self, peer: str) -> float:
        """The time of a neighbour's line."""
        return self._announced_s.get(peer, 0.0)

    def measure(self, transfers: Iterable[Transfer], *, work_s: float) -> None:
        """Record the transfers of a round. `work_s` is the duration of its local work, divided by
        the number of partners."""
        self._work_s.append(work_s)
        if time_s := line_time_s(transfers):
            self._measured_s.append(time_s)
        for peer in list(self._announced_s):
            self._ages[peer] += 1
            if self._ages[peer] > KEPT_MEASUREMENTS or self._is_blocked(peer):
                del self._announced_s[peer], self._ages[peer]

    def on_announced(self, peer: str, time_s: float) -> None:
        """Record the time of a neighbour's line, which comes with each announcement of a round."""
        if time_s:
            self._announced_s[peer] = time_s
            self._ages[peer] = 0

    def is_slow(self, time_s: float) -> bool:
        """Whether a line is much slower than the fastest neighbour's. A median would not do,
        because a fast line seems slow while its senders are slow or busy."""
        fastest_s = min(self._announced_s.values(), default=time_s)
        return time_s > max_duration_s([fastest_s], min(self._work_s, default=0.0))

    def count_slow(self, peers: Collection[str]) -> int:
        """How many of these neighbours have slow lines."""
        return sum(self.is_slow(self.of(peer)) for peer in peers)
