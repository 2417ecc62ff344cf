"""Plans how peers exchange models on a slow network, from measured times. A pure function; no
torch.

A *plan* says three things: with how many bits for each weight an *owner* (a peer) compresses its
message, how many rounds lie between two exchanges, and how many steps are taken during an exchange
(the *overlap*). A *whole* message is an uncompressed one.

The aim is that training steps take the fraction STEPS_SHARE of the time. The remedies are tried in
the order of what they cost in model quality (`python -m benchmarks.near_pooled`):
- nothing, if whole messages are quick enough;
- compression, down to ENOUGH_BITS;
- overlap, but no more than is needed to hide the exchange;
- further compression and, if messages would get fewer than THIN_BITS, fewer exchanges;
- waiting, once the bits for each step are at their minimum.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import fmean

from learner.job.sections.plan import MAX_BITS

# Messages stay uncompressed if steps take this fraction of the time even so, or if the exchange is
# shorter than NEGLIGIBLE_S. So a small model on one machine gives the same result in every run.
GOOD_SHARE = 0.8
NEGLIGIBLE_S = 0.5
# Smaller messages are never compressed: round trips take longer than their bytes.
MIN_MESSAGE_BYTES = 32_768
STEPS_SHARE = 0.88
NO_STEPS_S = 1e-6  # a round with less time in steps than this counts as having no steps
# Bits for each weight in one message. Down to ENOUGH_BITS, compression costs less quality than
# overlap. Below THIN_BITS, it is better to wait longer and send more bits.
ENOUGH_BITS = 3.0
THIN_BITS = 2.0
# The minimum bits for each weight and training step: for the mean of all owners, and for a single
# owner.
MIN_MEAN_BITS = 0.12
MIN_OWN_BITS = 0.08
# The limits for making exchanges rarer: the most steps between two exchanges, and the fewest
# exchanges.
MAX_STEPS = 30
MIN_EXCHANGES = 25


@dataclass(frozen=True, slots=True)
class Workload:
    """What a run has to exchange, and which remedies it allows."""

    weights: int  # the number of weights that are exchanged
    whole_bytes: int  # the size of an uncompressed message
    round_steps: int  # the steps in one round
    rounds: int  # the rounds of the whole run
    can_overlap: bool  # whether the plan may have overlap
    can_span: bool = True  # whether, with overlap, it may also put several rounds between exchanges
    # False if the clock or the data end a round, which may then have far more than `round_steps`
    # steps.
    counts_steps: bool = True


@dataclass(frozen=True, slots=True)
class Owner:
    """One owner's measurements. Each time is 0 until it has been measured."""

    steps_s: float  # the time for the steps of a round
    work_s: float  # the time to encode and average compressed messages
    # Bytes per second at which its message reaches all receivers, while all owners send.
    rate: float = math.inf
    whole_work_s: float = 0.0  # the time to encode and average uncompressed messages


@dataclass(frozen=True, slots=True)
class Plan:
    """How a group exchanges its models."""

    bits: tuple[float, ...] = ()  # the bits for each weight, by owner; () for no compression
    rounds: int = 1  # the rounds between two exchanges
    overlap: int = 0  # the steps that are taken during an exchange


def plan_exchange(workload: Workload, owners: Sequence[Owner]) -> Plan:
    """Return the plan of a group. All members get the same one from the same measurements."""
    round_s = max(owner.steps_s for owner in owners)
    whole_work_s = max(owner.whole_work_s for owner in owners)
    # The time for one exchange of uncompressed messages.
    whole_s = whole_work_s + workload.whole_bytes / min(owner.rate for owner in owners)
    is_quick = whole_s <= max(NEGLIGIBLE_S, round_s * (1 / GOOD_SHARE - 1))
    if is_quick or round_s < NO_STEPS_S or workload.whole_bytes < MIN_MESSAGE_BYTES:
        return Plan()

    work_s = max(owner.work_s or owner.whole_work_s for owner in owners)
    step_s = round_s / workload.round_steps
    # How many bits for each weight each owner can send in a second.
    speeds = [8 * owner.rate / workload.weights for owner in owners]
    max_rounds = min(MAX_STEPS // workload.round_steps, workload.rounds // MIN_EXCHANGES)
    if not (workload.can_overlap and workload.can_span):
        max_rounds = 1
    # Put more rounds between two exchanges until the messages get enough bits.
    rounds = 0
    while True:
        rounds += 1
        steps = rounds * workload.round_steps
        max_overlap = steps - 1 if workload.can_overlap else 0
        # The time that an exchange may take without overlap.
        spare_s = rounds * round_s * (1 / STEPS_SHARE - 1)
        free_s = spare_s - work_s  # how much of that time is left for the transfer
        longest_s = free_s + max_overlap * step_s  # the time for it with the most overlap
        is_too_thin = fmean(min(MAX_BITS, speed * longest_s) for speed in speeds) < THIN_BITS
        # Whether an uncompressed exchange is quicker than the work of compressing, and also fits
        # into the spare time and the overlap.
        is_whole_hidden = whole_s <= min(work_s, spare_s + max_overlap * step_s)
        if is_whole_hidden or not is_too_thin or rounds >= max_rounds:
            break

    # Use all free time. Add overlap only until the slowest owner can send ENOUGH_BITS.
    wanted_s = max(free_s, min(longest_s, ENOUGH_BITS / min(speeds)))
    transfer_s = _with_minimum_bits(wanted_s, speeds, steps if workload.counts_steps else math.inf)
    # A fast owner does not send more just because the group waits for a slow owner: the slow
    # owner's connection would have to receive that too.
    fitting = (min(speed * transfer_s, max(ENOUGH_BITS, speed * free_s)) for speed in speeds)
    bits = tuple(round(min(MAX_BITS, own_bits), 2) for own_bits in fitting)
    exchange_s = work_s + transfer_s
    if whole_s <= exchange_s:  # compression would cost more time than it saves
        bits = ()
        exchange_s = whole_s
    # Overlap covers the part of the exchange that exceeds the spare time.
    overlap = min(max_overlap, max(0, math.ceil((exchange_s - spare_s) / step_s)))
    return Plan(bits, rounds, overlap)


def last_bits(bits: float) -> float:
    """Return the bits for each weight in a run's last message. It gets more bits, because no later
    message can send what it leaves out.
    """
    return min(MAX_BITS, max(ENOUGH_BITS, 2 * bits))


def _with_minimum_bits(transfer_s: float, speeds: Sequence[float], steps: float) -> float:
    """Lengthen the time of a transfer until it carries the minimum bits for `steps` steps."""
    own_floor = min(MIN_OWN_BITS * steps, ENOUGH_BITS)
    mean_floor = min(MIN_MEAN_BITS * steps, ENOUGH_BITS)
    return max(transfer_s, own_floor / min(speeds), mean_floor / fmean(speeds))
