"""Plan a job's exchanges from measured times: how many bits a weight each owner sends, after how
many rounds, and how many steps are taken meanwhile. A pure function; no torch.

The aim is that steps take STEPS_SHARE of the time. The remedies come in the order of what they cost
in quality (`python -m benchmarks.near_pooled`):

1. nothing, if whole models are quick enough;
2. compression, down to ENOUGH_BITS;
3. overlap: steps during the exchange, no more than hide it;
4. further compression, and where messages would get too thin, fewer exchanges;
5. waiting, once the bits for each step are at their floor.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import fmean

from learner.job.sections.plan import MAX_BITS

# Whole models stay if steps take this share of the time with them, or if their exchange is shorter
# than NEGLIGIBLE_S. So a small model on one machine gives the same result in every run.
GOOD_SHARE = 0.8
NEGLIGIBLE_S = 0.5
# Smaller messages are never compressed: round trips take longer than their bytes.
MIN_MESSAGE_BYTES = 32_768
STEPS_SHARE = 0.88
NO_STEPS_S = 1e-6  # a round with less time in steps has none
# Bits a weight in one message. With the first, compression costs less quality than overlap. With
# fewer than the second, a longer wait for a fuller message is better.
ENOUGH_BITS = 3.0
THIN_BITS = 2.0
# The floors of the bits a weight and step: of the owners' mean, and of a single owner.
MIN_MEAN_BITS = 0.12
MIN_OWN_BITS = 0.08
# The limits for making exchanges rarer: the most steps between two exchanges, and the fewest
# exchanges.
MAX_STEPS = 30
MIN_EXCHANGES = 25


@dataclass(frozen=True, slots=True)
class Workload:
    """What a run exchanges: its `weights`, which take `whole_bytes` in a whole message, and the
    length of its `rounds`. If it `can_overlap`, a plan may have overlap, and if it also `can_span`,
    several rounds between two exchanges. Unless it `counts_steps`, the clock or the data end a
    round, which may then have far more than `round_steps`."""

    weights: int
    whole_bytes: int
    round_steps: int
    rounds: int
    can_overlap: bool
    can_span: bool = True
    counts_steps: bool = True


@dataclass(frozen=True, slots=True)
class Owner:
    """An owner's times: `steps_s` for the steps of a round, `work_s` to encode and mix changes, and
    `whole_work_s` to do that with whole messages. Each is 0 until it was measured. Its messages
    reach the last receiver at `rate` bytes a second, while all owners send."""

    steps_s: float
    work_s: float
    rate: float = math.inf
    whole_work_s: float = 0.0


@dataclass(frozen=True, slots=True)
class Plan:
    """The `bits` a weight of each owner's message, or none for whole messages; the `rounds` between
    two exchanges; and the steps that `overlap` with one."""

    bits: tuple[float, ...] = ()
    rounds: int = 1
    overlap: int = 0


def plan_exchange(workload: Workload, owners: Sequence[Owner]) -> Plan:
    """Return the plan of a group. All members get the same one from the same measurements."""
    round_s = max(owner.steps_s for owner in owners)
    whole_work_s = max(owner.whole_work_s for owner in owners)
    whole_s = whole_work_s + workload.whole_bytes / min(owner.rate for owner in owners)
    is_quick = whole_s <= max(NEGLIGIBLE_S, round_s * (1 / GOOD_SHARE - 1))
    if is_quick or round_s < NO_STEPS_S or workload.whole_bytes < MIN_MESSAGE_BYTES:
        return Plan()

    work_s = max(owner.work_s or owner.whole_work_s for owner in owners)
    step_s = round_s / workload.round_steps
    # Bits a weight and second.
    speeds = [8 * owner.rate / workload.weights for owner in owners]
    max_rounds = min(MAX_STEPS // workload.round_steps, workload.rounds // MIN_EXCHANGES)
    if not (workload.can_overlap and workload.can_span):
        max_rounds = 1
    rounds = 0
    while True:
        rounds += 1
        steps = rounds * workload.round_steps
        max_overlap = steps - 1 if workload.can_overlap else 0
        spare_s = rounds * round_s * (1 / STEPS_SHARE - 1)  # for an exchange without overlap
        free_s = spare_s - work_s  # for its transfers
        longest_s = free_s + max_overlap * step_s
        is_too_thin = fmean(min(MAX_BITS, speed * longest_s) for speed in speeds) < THIN_BITS
        is_whole_hidden = whole_s <= min(work_s, spare_s + max_overlap * step_s)
        if is_whole_hidden or not is_too_thin or rounds >= max_rounds:
            break

    wanted_s = max(free_s, min(longest_s, ENOUGH_BITS / min(speeds)))
    transfer_s = _at_floors(wanted_s, speeds, steps if workload.counts_steps else math.inf)
    # A quick owner does not fill the wait for a slow one, whose line has to carry that too.
    fitting = (min(speed * transfer_s, max(ENOUGH_BITS, speed * free_s)) for speed in speeds)
    bits = tuple(round(min(MAX_BITS, own_bits), 2) for own_bits in fitting)
    exchange_s = work_s + transfer_s
    if whole_s <= exchange_s:  # compression would cost more time than it saves
        bits = ()
        exchange_s = whole_s
    overlap = min(max_overlap, max(0, math.ceil((exchange_s - spare_s) / step_s)))
    return Plan(bits, rounds, overlap)


def last_bits(bits: float) -> float:
    """Return the bits a weight of a run's last message, after which nothing is sent later."""
    return min(MAX_BITS, max(ENOUGH_BITS, 2 * bits))


def _at_floors(transfer_s: float, speeds: Sequence[float], steps: float) -> float:
    """Lengthen the time of a transfer until the bits for so many steps reach their floors."""
    own_floor = min(MIN_OWN_BITS * steps, ENOUGH_BITS)
    mean_floor = min(MIN_MEAN_BITS * steps, ENOUGH_BITS)
    return max(transfer_s, own_floor / min(speeds), mean_floor / fmean(speeds))
