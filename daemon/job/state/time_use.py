"""Adds up how a run's time is spent, and finds the bottleneck (`Limit`) for the status. No I/O.

A round's time has four parts: training steps, waiting for other peers' training, waiting for
transfers, and this peer's other work, such as averaging and evaluating.

Rules kept here:
- if training steps go on while a transfer is awaited, that time counts as steps, not as waiting;
- an exchange is *slow* if steps take less than LOW_FRACTION of its round, and the rest (the *lost*
  time) is long enough to matter. A small model on one machine spends most of each round outside of
  steps, but its rounds take only milliseconds;
- a bottleneck is reported only if slow exchanges are usual: a plan needs a few rounds to adapt, and
  no advice helps against a single repair or absence. During the run, the last MIN_SLOW exchanges
  must be slow; after it, half of all. For the same reason, the bottleneck is that of most slow
  exchanges, however long a single one has taken.
"""

from __future__ import annotations

import enum
from collections import Counter, deque
from dataclasses import dataclass

from daemon.job.state.round_result import RoundResult
from gossipd.api.metrics import ExchangePlan

LOW_FRACTION = 0.5
# A bottleneck is reported only if at least this much time is lost: in the whole run, and in each
# exchange. Both are guesses.
MIN_LOST_S = 10.0
MIN_LOST_EACH_S = 0.1
KEPT = 20  # the number of recent exchanges that are kept
MIN_SLOW = 3


class Limit(enum.Enum):
    """What takes most of the time outside of steps."""

    TRANSFERS = enum.auto()
    PARTNERS = enum.auto()  # waiting for their training
    OWN_WORK = enum.auto()


@dataclass(frozen=True, slots=True)
class Times:
    """Times and bytes, added up over some exchanges.

    - `exchanges`, `rounds`: how many exchanges, and how many rounds they cover.
    - `steps_s`, `partners_s`, `transfers_s`: the first three parts of `total_s`.
    """

    exchanges: int = 0
    rounds: int = 0
    total_s: float = 0.0
    steps_s: float = 0.0
    partners_s: float = 0.0
    transfers_s: float = 0.0
    bytes_sent: int = 0
    bytes_received: int = 0

    def __add__(self, other: Times) -> Times:
        return Times(
            self.exchanges + other.exchanges,
            self.rounds + other.rounds,
            self.total_s + other.total_s,
            self.steps_s + other.steps_s,
            self.partners_s + other.partners_s,
            self.transfers_s + other.transfers_s,
            self.bytes_sent + other.bytes_sent,
            self.bytes_received + other.bytes_received,
        )

    @property
    def share(self) -> float | None:
        """The fraction of the time that is spent in steps; None before the first round."""
        return min(1.0, self.steps_s / self.total_s) if self.total_s else None

    @property
    def lost_s(self) -> float:
        """The time outside of steps."""
        return max(0.0, self.total_s - self.steps_s)

    @property
    def limit(self) -> Limit | None:
        """The bottleneck of these exchanges; None if they are not slow."""
        is_low = self.steps_s < LOW_FRACTION * self.total_s
        if not is_low or self.lost_s < MIN_LOST_EACH_S * self.exchanges:
            return None
        parts_s = {
            Limit.TRANSFERS: self.transfers_s,
            Limit.PARTNERS: self.partners_s,
            Limit.OWN_WORK: self.lost_s - self.transfers_s - self.partners_s,
        }
        return max(parts_s, key=parts_s.__getitem__)


class TimeUse:
    """The times of one run at this peer, since its daemon has started."""

    def __init__(self) -> None:
        self.step_factor = 1.0  # the factor by which `scaffold` has shortened the last change
        # The members that prevent compression, because they cannot load numba.
        self.without_kernels: list[str] = []
        self.trouble = ""  # a warning about members that keep disturbing a plan's exchanges
        self.whole = Times()  # the sum over the whole run
        self.plan: ExchangePlan | None = None  # the plan of the last exchange
        self.slow_peers: tuple[str, ...] = ()  # whose connections were too slow for the last round
        self._slow_exchanges = Counter[Limit]()  # of the whole run, by their bottleneck
        self._recent: deque[Times] = deque(maxlen=KEPT)
        self._plans: deque[ExchangePlan | None] = deque(maxlen=KEPT)

    @property
    def usual_plan(self) -> ExchangePlan | None:
        """The median of the recent plans, without the newest: a run's last one has more bits.

        It is the last exchange's `plan` if there are none, or if a member prevents compression now.
        """
        recent = list(filter(None, self._plans))
        plans = sorted(
            recent[:-1] or recent,
            key=lambda plan: (plan["rounds"], plan["overlap"], plan["bits"]),
        )
        return plans[len(plans) // 2] if plans and not self.without_kernels else self.plan

    def add(self, result: RoundResult, *, partners_s: float, is_idle: bool) -> None:
        """Add a round, which waited `partners_s` for other peers' training. The merge, and a round
        after the end of this peer's script (`is_idle`), add their bytes but no times.
        """
        times = Times(bytes_sent=result.bytes_sent or 0, bytes_received=result.bytes_received or 0)
        if not result.is_merge:
            self._plans.append(result.plan)
            self.plan = result.plan
            self.slow_peers = result.slow_peers
        if not result.is_merge and not is_idle:
            waited_s = result.lost_wait_s  # the part of the wait without steps
            lost_to_partners_s = min(waited_s, partners_s)
            times += Times(
                exchanges=1,
                rounds=result.span,
                total_s=result.round_s or 0.0,
                steps_s=result.busy_s,
                partners_s=lost_to_partners_s,
                transfers_s=waited_s - lost_to_partners_s,
            )
            self._recent.append(times)
            if times.limit is not None:
                self._slow_exchanges[times.limit] += 1
            self.step_factor = result.step_factor or 1.0
        self.whole += times

    def judged(self, *, is_over: bool) -> Times:
        """Return the times to report: the recent ones, or the whole run's once it is over."""
        return self.whole if is_over else sum(self._recent, Times())

    def limit(self, *, is_over: bool) -> Limit | None:
        """Return the bottleneck of the `judged` times, if it is to be reported."""
        if self.whole.lost_s < MIN_LOST_S:
            return None
        if is_over:
            slow = self._slow_exchanges
            is_usual = 2 * slow.total() >= self.whole.exchanges
        else:
            limits = [times.limit for times in self._recent]
            slow = Counter(filter(None, limits))
            is_usual = sum(map(bool, limits[-MIN_SLOW:])) == MIN_SLOW
        overall = self.judged(is_over=is_over).limit
        if overall is None or not is_usual:
            return None
        return max(Limit, key=lambda limit: (slow[limit], limit is overall))
