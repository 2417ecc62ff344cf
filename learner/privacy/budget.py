"""Privacy accounting for DP-SGD: how much noise a job needs, and how many steps a budget allows.

Theory of operation. A step samples each record at the same rate, clips each record's gradient, and
adds noise. `opacus` computes what all steps together can reveal about one record: ε at a given δ
(Gopi, Lee & Wutschitz, "Numerical composition of differential privacy", NeurIPS 2021). Two limits
hold: the job's own budget, and the owner's budget for these data over all jobs.

The bound compares two data sets of which one has one record more than the other.
"""

from __future__ import annotations

import functools
import math
import warnings
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from gossipd.installing import install_command
from gossipd.messages import ASK_OPERATOR, Message, Remedy
from learner.errors import LearnerError
from learner.job.settings import Job, Privacy

# The range of the noise. More than MAX_NOISE leaves nothing to learn.
MIN_NOISE = 0.3
MAX_NOISE = 100.0
PRECISION = 1.005  # a search for the noise ends when its bounds differ by less than this factor
# Beyond either limit, the numerical composition would take gigabytes. Then ε is bounded by Rényi
# divergences instead (Mironov, Talwar & Zhang, 2019), which gives up to a fifth more.
MAX_STEPS = 20_000
MAX_EPSILON = 20.0


def not_installed() -> Message:
    remedy = Remedy(install_command("privacy"), page=ASK_OPERATOR)
    return Message("private training needs opacus, which is not installed here", remedy)


@dataclass(frozen=True, slots=True)
class Steps:
    """`count` steps with the same noise and rate."""

    noise: float
    rate: float
    count: int


@dataclass(frozen=True, slots=True)
class Budget:
    """A privacy budget: ε at δ."""

    epsilon: float
    delta: float


@dataclass(frozen=True, slots=True)
class NoiseSchedule:
    """The noise of a run, its rate, and how many of the wanted steps the budgets afford."""

    noise: float
    rate: float
    steps: int


def epsilon(taken: Iterable[Steps], delta: float) -> float:
    """Return an upper bound of ε at `delta` for all these steps together. Raises LearnerError (job)
    without opacus."""
    counts: dict[tuple[float, float], int] = {}
    for steps in taken:
        key = steps.noise, steps.rate
        counts[key] = counts.get(key, 0) + steps.count
    history = tuple((*key, count) for key, count in counts.items() if count)
    return _epsilon(history, delta) if history else 0.0


@functools.lru_cache(1024)
def _epsilon(history: tuple[tuple[float, float, int], ...], delta: float) -> float:
    """Return ε at `delta` for a `history` of (noise, rate, number of steps), as opacus takes it."""
    try:
        from opacus.accountants import PRVAccountant, RDPAccountant
    except ImportError:
        raise LearnerError("job", not_installed()) from None
    renyi_accountant = RDPAccountant()
    numerical_accountant = PRVAccountant()
    renyi_accountant.history = numerical_accountant.history = list(history)
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # opacus advises to change its own parameters
        bound = float(renyi_accountant.get_epsilon(delta=delta))
        if sum(count for *_, count in history) > MAX_STEPS or bound > MAX_EPSILON:
            return bound
        return min(bound, float(numerical_accountant.get_epsilon(delta=delta)))


def noise_schedule(
    privacy: Privacy,
    *,
    rate: float,
    steps: int,
    every: int = 1,
    of_run: Sequence[Steps] = (),
    of_others: Sequence[Steps] = (),
    owner: Budget | None = None,
) -> NoiseSchedule:
    """Find the smallest noise with which `steps` more steps fit both budgets.

    `of_run` has this run's earlier steps, which count for both budgets. `of_others` has the steps
    of other runs on these data, which count only for the `owner` budget (None for no limit).

    A run that has begun keeps its noise. After a crash has wasted steps, the schedule may then have
    fewer steps than wanted, in whole rounds of `every` steps. It has 0 steps if no noise fits.
    Raises LearnerError (job).
    """

    def fits(noise: float, count: int) -> bool:
        run = [*of_run, Steps(noise, rate, count)]
        if epsilon(run, privacy.delta) > privacy.epsilon:
            return False
        return owner is None or epsilon([*of_others, *run], owner.delta) <= owner.epsilon

    if of_run:
        noise = of_run[-1].noise
        if fits(noise, steps):
            return NoiseSchedule(noise, rate, steps)
        rounds = most(lambda count: fits(noise, every * count), steps // every)
        return NoiseSchedule(noise, rate, every * rounds)
    if not fits(MAX_NOISE, steps):
        return NoiseSchedule(MAX_NOISE, rate, 0)
    # Halve the noise while it still fits, and then bisect on a logarithmic scale. The search comes
    # from above, because computing ε for small noise and many steps takes much memory.
    high = MAX_NOISE
    while high > 2 * MIN_NOISE and fits(high / 2, steps):
        high /= 2
    low = max(MIN_NOISE, high / 2)
    while high / low > PRECISION:
        middle = (low * high) ** 0.5
        low, high = (low, middle) if fits(middle, steps) else (middle, high)
    return NoiseSchedule(high, rate, steps)


def job_noise_schedule(job: Job, records: int) -> NoiseSchedule:
    """Schedule a whole job's noise for a peer with this many records. Raises LearnerError (job)."""
    training = job.training
    rate = min(1.0, training.batch_size / records)
    # An epoch has about 1 / rate steps.
    per_round = training.local_epochs * max(1, round(1 / rate)) or training.local_steps
    # The last `settle` rounds only average the models, and take no steps.
    rounds = training.rounds - job.privacy.settle
    return noise_schedule(job.privacy, rate=rate, steps=rounds * per_round)


def noise_of_one_step(epsilon: float, delta: float) -> float:
    """Find the noise with which one step over all records has this ε, without opacus (Balle & Wang,
    "Improving the Gaussian mechanism for differential privacy", ICML 2018, Theorem 8)."""

    def tail(z: float) -> float:
        """Return the probability that a standard normal variable exceeds z."""
        return math.erfc(z / math.sqrt(2)) / 2

    # Bisect on a logarithmic scale. With the noise σ, the theorem gives
    # δ = tail(εσ − 1/(2σ)) − e^ε · tail(εσ + 1/(2σ)).
    low = 1e-3
    high = 1e6
    while high / low > PRECISION:
        noise = math.sqrt(low * high)
        centre = epsilon * noise
        half = 0.5 / noise
        fits = tail(centre - half) - math.exp(epsilon) * tail(centre + half) <= delta
        low, high = (low, noise) if fits else (noise, high)
    return high


def most(fits: Callable[[int], bool], limit: int) -> int:
    """Return the largest number up to `limit` for which `fits` is true, by bisection. `fits` must
    also be true for all smaller numbers.
    """
    low = 0
    high = limit + 1
    while high - low > 1:
        middle = (low + high) // 2
        low, high = (middle, high) if fits(middle) else (low, middle)
    return low
