"""Balances peers of different speeds in rounds by the clock (`training.round_s`).

Theory of operation. A peer that takes more steps than others would pull the joint model towards its
own data. So each peer scales its update as if it had taken the same number of steps, the effective
steps (FedNova: Wang, Liu, Liang, Joshi & Poor, NeurIPS 2020). Without momentum, its *scale* is
effective steps / own steps. There is no server to choose the effective steps: each peer announces
its pace to all members, and each peer computes the number from all paces.

Scaling afterwards assumes that the update is proportional to the steps, which holds only for small
learning rates. So a peer does as much of the scaling as it can by adjusting its learning rate
(`rate_share`).

Rules kept here:
- the effective steps are the harmonic mean of the paces, so the peers' scales are 1 on average.
  FedNova's arithmetic mean would stretch the mean update beyond what any peer has tried;
- the effective steps are lowered until the slowest peer's scale is at most MAX_EXPECTED_SCALE;
- no scale exceeds MAX_SCALE, whatever the others claim. So a peer that is much slower than it has
  announced has less influence;
- a pace names the round from which it counts, so a peer that gets it early does not use it early;
- a pace that is not repeated expires, so a peer that has left or pauses does not slow the others.
"""

from __future__ import annotations

import bisect
import math
import re
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import median_high, median_low

# A step that would just reach a minimum stays stable up to twice its length. A slow peer may double
# both its learning rate and then its update, so MAX_SCALE is 2 × 2. MAX_EXPECTED_SCALE is lower,
# because a peer may take fewer steps than it has announced.
MAX_EXPECTED_SCALE = 3.0
MAX_SCALE = 4.0
MIN_SHARE = 0.1  # the smallest factor of the learning rate, so that steps are not lost to rounding
MAX_STEPS = 10**8  # in one round; a larger claim is not believed
# With a robust rule, no peer counts as slower than the median peer by more than this factor. So a
# Byzantine peer cannot shrink all updates at will by claiming to be slow.
MAX_SLOWDOWN = 4
# A peer announces the median steps of its last RECENT rounds when that median has changed by more
# than TOLERANCE. It repeats the announcement once both REPEAT_ROUNDS and REPEAT_S have passed. An
# announcement expires after EXPIRY times as long.
RECENT = 3
TOLERANCE = 0.15
REPEAT_ROUNDS = 10
REPEAT_S = 10.0
EXPIRY = 2
# A script's turn counts as cut short if it has less than MIN_WHOLE_SHARE of the steps of the
# longest of its last REMEMBERED_TURNS turns. Both are guesses: a busy machine varies by less, and a
# script that validates in five successive turns probably does so in all.
MIN_WHOLE_SHARE = 0.5
REMEMBERED_TURNS = 5


@dataclass(frozen=True, slots=True)
class Pace:
    """A peer's announcement of its pace."""

    since: int  # the first round for which `steps` counts
    steps: int  # the steps in each round
    before: int = 0  # the steps in each round before `since`; 0 if unknown

    @property
    def text(self) -> str:
        """The pace as it is sent to the other members."""
        return f"{self.since} {self.steps} {self.before}"

    @classmethod
    def read(cls, text: str) -> Pace | None:
        """Parse the result of `text`. Return None if it is malformed or out of range."""
        if re.fullmatch(r"[0-9]{1,10}( [0-9]{1,10}){2}", text) is None:
            return None
        pace = cls(*map(int, text.split()))
        return pace if 1 <= pace.steps <= MAX_STEPS and pace.before <= MAX_STEPS else None

    def at(self, round: int, round_s: float) -> int:
        """Return the steps that count for a round; 0 if they are unknown or have expired."""
        if abs(round - self.since) > EXPIRY * _repeat_rounds(round_s):
            return 0
        return self.steps if round >= self.since else self.before


class OwnPace:
    """Decides when a peer announces its pace, and which one."""

    def __init__(self, round_s: float) -> None:
        self._repeat = _repeat_rounds(round_s)
        self._recent: deque[int] = deque(maxlen=RECENT)
        self._announced: Pace | None = None

    def after(self, round: int, steps: int) -> Pace | None:
        """Record that the peer has taken `steps` in a round. Return its pace if it must be
        announced now.
        """
        self._recent.append(min(steps, MAX_STEPS))
        usual = median_high(self._recent)
        announced = self._announced
        if announced is not None:
            is_current = 0 <= round + 1 - announced.since < self._repeat
            if is_current and abs(usual - announced.steps) <= TOLERANCE * announced.steps:
                return None
        self._announced = Pace(round + 1, usual, announced.steps if announced else 0)
        return self._announced


class ScriptTurns:
    """Decides which turns of a script show its true pace.

    Unlike the built-in trainer, a script also compiles, validates, saves or hangs in its turns. So
    its first turn does not count, nor does a turn with far fewer steps than the recent turns.
    """

    def __init__(self) -> None:
        self._recent: deque[int] = deque(maxlen=REMEMBERED_TURNS)

    def add(self, steps: int) -> bool:
        """Record a turn with at least one step, and return whether it had full length."""
        is_full_length = bool(self._recent) and steps >= MIN_WHOLE_SHARE * max(self._recent)
        self._recent.append(steps)
        return is_full_length


def effect(steps: int, momentum: float) -> float:
    """How far `steps` steps move along a constant gradient, in units of the learning rate.

    This is ‖a‖₁ of FedNova. `momentum` is the factor of a Nesterov momentum that begins anew in
    each round, so that the first steps move less than the later ones. Pass 0 for a momentum that
    is kept from round to round, because all steps then move equally far.
    """
    return (steps - carried(steps, momentum)) / (1 - momentum)


def carried(steps: int, momentum: float) -> float:
    """How far the initial momentum alone moves in `steps` Nesterov steps: β² + … + β^(steps+1)."""
    return momentum**2 * (1 - momentum**steps) / (1 - momentum)


def effective_steps(paces: Sequence[tuple[int, int]], *, momentum: float, is_robust: bool) -> int:
    """Compute the effective steps; 0 if no peer has announced its pace.

    `paces` has a pair for each peer: its steps (0 if unknown), and its weight in the average of the
    models. For `momentum`, see `effect`.
    """
    if not (known := [(steps, weight) for steps, weight in paces if steps]):
        return 0
    min_steps = median_low(steps for steps, _ in known) // MAX_SLOWDOWN if is_robust else 0
    effects = [(effect(max(min_steps, steps), momentum), weight) for steps, weight in known]
    total_weight = sum(weight for _, weight in effects)
    harmonic_mean = total_weight / math.fsum(
        weight / peer_effect for peer_effect, weight in effects
    )
    slowest_effect = min(peer_effect for peer_effect, _ in effects)
    # The last factor keeps a rounding error from costing a whole step.
    max_effect = min(harmonic_mean, MAX_EXPECTED_SCALE * slowest_effect) * (1 + 1e-9)
    # Find the largest number of steps whose effect stays within that limit.
    step_counts = range(1, max(steps for steps, _ in known) + 1)
    max_steps = bisect.bisect_right(
        step_counts, max_effect, key=lambda steps: effect(steps, momentum)
    )
    return max(1, max_steps)


def scale(steps: int, effective: int, momentum: float) -> float:
    """Return the factor for the change that the gradients of a peer's `steps` have made."""
    return min(MAX_SCALE, effect(effective, momentum) / effect(steps, momentum))


def rate_share(expected_scale: float) -> float:
    """Return the factor for a peer's learning rate. A fast peer (scale below 1) puts its whole
    scale into the rate. Longer steps are risky, so a slow peer puts only the square root there, and
    scales its update by the rest.
    """
    return max(MIN_SHARE, min(expected_scale, math.sqrt(expected_scale)))


def _repeat_rounds(round_s: float) -> int:
    return max(REPEAT_ROUNDS, math.ceil(REPEAT_S / round_s))
