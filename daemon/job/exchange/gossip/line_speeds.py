"""Finds the peers whose line is much slower than the others', so that rounds need not wait.

A sync round already skips a partner whose transfer is much slower than the others
(`daemon.job.state.waiting`). But at a peer on a slow line, all transfers are equally slow. So that
peer would wait for all of them, and its fast partners would wait for its next round. Therefore each
peer measures its own line, and tells its neighbours. `slow_exchanges` acts on the result.

Without I/O. Rules kept here:
- a line is measured by its *time*: the seconds that one message would take if it had the whole line
  for itself;
- the best of the last measurements counts: a busy machine or a slow sender only adds time;
- times are kept while a peer is away, so that its slow line is not overloaded when it returns. The
  first faster transfer corrects them. A neighbour's time is forgotten when this peer has measured
  KEPT_MEASUREMENTS rounds without it, or blocks it;
- a neighbour that has announced no time yet is neither slow nor fast.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Collection, Iterable

from daemon.job.state.waiting import Transfer, max_duration_s

# How many measurements are kept, one for each round; a guess. With more, a line that has become
# slow is noticed later. With fewer, a line more often seems slow only because its senders were busy
# with other partners.
KEPT_MEASUREMENTS = 30


def line_time_s(transfers: Iterable[Transfer]) -> float:
    """Estimate the line's time from transfers that may have overlapped; 0 if nothing arrived.

    Divide each transfer's duration by the number of messages that all transfers together carried
    meanwhile. The smallest result counts. For example, three messages that arrive side by side
    in 6 s give 2 s.
    """
    # The rate of each transfer, in messages per second. A transfer has received `fraction` of its
    # message between the times `began_s` and `progress_s`.
    rates = [
        (transfer, transfer.fraction / (transfer.progress_s - transfer.began_s))
        for transfer in transfers
        if transfer.fraction and transfer.progress_s > transfer.began_s
    ]

    def carried(during: Transfer) -> float:
        """Return how many messages arrived during one transfer, if each came at a steady rate."""
        return sum(rate * _simultaneous_s(transfer, during) for transfer, rate in rates)

    return min(
        ((transfer.progress_s - transfer.began_s) / carried(transfer) for transfer, _ in rates),
        default=0.0,
    )


def _simultaneous_s(one: Transfer, other: Transfer) -> float:
    return max(0, min(one.progress_s, other.progress_s) - max(one.began_s, other.began_s))


class LineSpeeds:
    """The times of this peer's line and of its neighbours' lines in one run; 0 if unknown."""

    def __init__(self, is_blocked: Callable[[str], bool] = lambda peer: False) -> None:
        self._is_blocked = is_blocked
        self._measured_s: deque[float] = deque(maxlen=KEPT_MEASUREMENTS)
        self._announced_s: dict[str, float] = {}
        self._ages = Counter[str]()  # the age of each neighbour's time, in measured rounds
        self._work_s: deque[float] = deque(maxlen=KEPT_MEASUREMENTS)

    @property
    def own_s(self) -> float:
        """The time of this peer's line, in seconds per message."""
        return min(self._measured_s, default=0.0)

    def of(self, peer: str) -> float:
        """Return the time that a neighbour has announced for its line."""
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
        """Record the time that comes with a neighbour's announcement, unless it is unknown (0)."""
        if time_s:
            self._announced_s[peer] = time_s
            self._ages[peer] = 0

    def is_slow(self, time_s: float) -> bool:
        """Whether a line with this time is much slower than the fastest neighbour's line.

        A comparison with the median would not work, because a fast line seems slow while its
        senders are slow or busy.
        """
        fastest_s = min(self._announced_s.values(), default=time_s)
        # This is the limit by which a round judges a transfer: a multiple of the fastest time, plus
        # this peer's local work.
        return time_s > max_duration_s([fastest_s], min(self._work_s, default=0.0))

    def count_slow(self, peers: Collection[str]) -> int:
        """How many of these neighbours have slow lines."""
        return sum(self.is_slow(self.of(peer)) for peer in peers)
