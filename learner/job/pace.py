"""Balances sites of different speeds in rounds of a fixed duration (`training.round_s`).

A site's *pace* is the number of steps that it takes in a round. The *effective steps* are the
number that every site's round counts as.

Theory of operation. A site that takes more steps than others would pull the joint model towards its
own data. So each scales its change to the same number of effective steps (FedNova: Wang, Liu,
Liang, Joshi & Poor, NeurIPS 2020). There is no server to choose that number: each site tells all
members its pace, and each computes the number from all paces.

Scaling afterwards takes the change to be proportional to the steps, which holds only for small
learning rates. So a site does what it can of the scaling by the rate of its steps (`rate_share`).

Rules kept here:
- the number is the harmonic mean of the paces, so the sites' scales are 1 on average. FedNova's
  arithmetic mean would stretch the joint change beyond what any site has tried;
- it is so small that the slowest site stretches its change by at most PLANNED_SCALE. A site that is
  slower than it told stretches by at most MAX_SCALE, whatever the others claim, and counts less;
- a pace names the round from which it counts, so a site that gets it early does not use it early;
- a pace that is not repeated expires, so a site that has left or pauses does not slow the others.
"""

from __future__ import annotations

import bisect
import math
import re
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import median_high, median_low

# A step that would reach a minimum stays stable with up to twice the rate, and so does a change
# stretched to twice its length: together 4. The plan leaves room for varying steps.
PLANNED_SCALE = 3.0
MAX_SCALE = 4.0
MIN_SHARE = 0.1  # of the learning rate, so that small steps are not lost to rounding
MAX_STEPS = 10**8  # of a round; a larger claim is not believed
# With a robust rule, no site counts as slower than the median site by more than this factor.
MAX_SLOWDOWN = 4
# A site tells the median of its RECENT rounds when that has changed by more than TOLERANCE, and
# repeats it after both REPEAT_ROUNDS and REPEAT_S. It expires after EXPIRY times as long.
RECENT = 3
TOLERANCE = 0.15
REPEAT_ROUNDS = 10
REPEAT_S = 10.0
EXPIRY = 2
# A script's turn is cut short if it has less than this share of the steps of its best remembered
# turn. Both are guesses: a busy machine varies by less, and a script that validates in five
# successive turns probably does so in all.
MIN_WHOLE_SHARE = 0.5
REMEMBERED_TURNS = 5


@dataclass(frozen=True, slots=True)
class Pace:
    """A site takes `steps` from round `since` on, and took `before` until then (0: not known)."""

    since: int
    steps: int
    before: int = 0

    @property
    def text(self) -> str:
        """As a notice has it."""
        return f"{self.since} {self.steps} {self.before}"

    @classmethod
    def read(cls, text: str) -> Pace | None:
        """The inverse of `text`; None for what no site can have."""
        if re.fullmatch(r"[0-9]{1,10}( [0-9]{1,10}){2}", text) is None:
            return None
        pace = cls(*map(int, text.split()))
        return pace if 1 <= pace.steps <= MAX_STEPS and pace.before <= MAX_STEPS else None

    def at(self, round: int, round_s: float) -> int:
        """The steps that count for a round, 0 for none."""
        if abs(round - self.since) > EXPIRY * _repeat_rounds(round_s):
            return 0
        return self.steps if round >= self.since else self.before


class OwnPace:
    """Decides when a site announces its pace, and which one."""

    def __init__(self, round_s: float) -> None:
        self._repeat = _repeat_rounds(round_s)
        self._recent: deque[int] = deque(maxlen=RECENT)
        self._told: Pace | None = None

    def after(self, round: int, steps: int) -> Pace | None:
        """The site has taken `steps` in a round. Returns its pace if it has to be told now."""
        self._recent.append(min(steps, MAX_STEPS))
        usual = median_high(self._recent)
        announced = self._told
        if announced is not None:
            is_current = 0 <= round + 1 - announced.since < self._repeat
            if is_current and abs(usual - announced.steps) <= TOLERANCE * announced.steps:
                return None
        self._told = Pace(round + 1, usual, announced.steps if announced else 0)
        return self._told


class ScriptTurns:
    """Decides which turns of a script show its pace.

    Unlike the built-in trainer, a script also compiles, validates, saves or hangs in its turns. So
    the first one does not count, nor one with far fewer steps than the recent ones."""

    def __init__(self) -> None:
        self._recent: deque[int] = deque(maxlen=REMEMBERED_TURNS)

    def add(self, steps: int) -> bool:
        """Record a turn with at least one step, and return whether it was a whole one."""
        is_whole = bool(self._recent) and steps >= MIN_WHOLE_SHARE * max(self._recent)
        self._recent.append(steps)
        return is_whole


def effect(steps: int, momentum: float) -> float:
    """How far `steps` steps move along a constant gradient, in units of the learning rate: ‖a‖₁ of
    FedNova, for Nesterov's `momentum` that begins anew in each round. Momentum that is kept from
    round to round gives all steps the same effect; then `momentum` is 0."""
    return (steps - carried(steps, momentum)) / (1 - momentum)


def carried(steps: int, momentum: float) -> float:
    """How far `steps` steps move along the momentum with which they began."""
    return momentum**2 * (1 - momentum**steps) / (1 - momentum)


def effective_steps(paces: Sequence[tuple[int, int]], *, momentum: float, is_robust: bool) -> int:
    """As how many steps a round counts, 0 if no site has told its pace. `paces`: each site's steps
    (0: none), and how much it counts in the mixing. `momentum` as in `effect`."""
    if not (known := [(steps, weight) for steps, weight in paces if steps]):
        return 0
    least = median_low(steps for steps, _ in known) // MAX_SLOWDOWN if is_robust else 0
    effects = [(effect(max(least, steps), momentum), weight) for steps, weight in known]
    mean = sum(weight for _, weight in effects) / math.fsum(
        w / step_effect for step_effect, w in effects
    )
    most = min(mean, PLANNED_SCALE * min(step_effect for step_effect, _ in effects)) * (1 + 1e-9)
    counts = range(1, max(steps for steps, _ in known) + 1)
    return max(1, bisect.bisect_right(counts, most, key=lambda steps: effect(steps, momentum)))


def scale(steps: int, effective: int, momentum: float) -> float:
    """Return the factor for the change that the gradients of a site's `steps` have made."""
    return min(MAX_SCALE, effect(effective, momentum) / effect(steps, momentum))


def rate_share(expected_scale: float) -> float:
    """Return the factor for a site's learning rate. A fast site takes shorter steps. A slow one has
    to stretch its change, and divides that risk evenly between its rate and the final scaling."""
    return max(MIN_SHARE, min(expected_scale, math.sqrt(expected_scale)))


def _repeat_rounds(round_s: float) -> int:
    return max(REPEAT_ROUNDS, math.ceil(REPEAT_S / round_s))
