"""Computes the plan for slow lines from measured times, as a pure function.

The plan has the bits that each owner sends for a weight, the span of a turn, and the number of
fragments. It never chooses overlap for the whole model, which gains little.

The aim is the joint model's quality after a given time. As the lines get slower, the plan uses:
- nothing, if whole messages are quick enough;
- compression, down to ENOUGH_BITS;
- longer turns, until a turn takes TURN_EXCHANGES times as long as an exchange;
- still longer turns in a short run, until a turn takes as long as an exchange;
- fewer bits, if an exchange would take longer than the longest possible turn;
- waiting for the transfer, once fewer bits would be too few for the turn's steps.

Owners that would compress, and can stream (`learner.job.streaming`), do that. A turn then only has
to be as long as an exchange, with some slack. They also stream on quick lines, if one of them has
no memory for all its partners' whole models.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import fmean

from learner.job.sections.plan import MAX_BITS, MAX_FIXED_ROUNDS, MAX_FRAGMENTS

# Messages stay whole if training steps still take GOOD_SHARE of the time, or if the exchange is
# shorter than NEGLIGIBLE_S. So a small model on one machine gives the same result in every run.
GOOD_SHARE = 0.8
NEGLIGIBLE_S = 0.5
# Smaller messages are never compressed: round trips take longer than their bytes.
MIN_MESSAGE_BYTES = 32_768
STEPS_SHARE = 0.88  # a message exceeds ENOUGH_BITS only if steps still take this part of the time
NO_STEPS_S = 1e-6  # a round with less time in steps than this counts as having no steps
# Bits for each weight in one message. Below this, longer turns give better models than fewer bits.
ENOUGH_BITS = 3.0
# A message has at least so many bits for each weight and each step of its turn, up to ENOUGH_BITS:
# on average over the owners, and for each single owner.
MIN_MEAN_BITS = 0.12
MIN_OWN_BITS = 0.08
TURN_EXCHANGES = 2.0  # from 1 to 3, the models are about equally good
# Turns stay short enough for a run to have GOOD_EXCHANGES. But fewer exchanges harm less than fewer
# bits, or than waiting for most of the time.
GOOD_EXCHANGES = 25
MIN_EXCHANGES = 10
# A streamed turn is this many times as long as its exchanges are expected to take. A leg that is
# too short makes the scripts wait, and a quick exchange cannot make up for that.
SLACK = 1.3
FEWER_FRAGMENTS = MAX_FRAGMENTS // 2  # for long round trips, short turns and small models
# Each slice of a fragment costs about a kilobyte in headers and control messages. That is a sixth
# of its bytes if it has so many weights.
MIN_SLICE_WEIGHTS = 16_000


@dataclass(frozen=True, slots=True)
class Workload:
    """What a run has to exchange, and what its plan may do."""

    weights: int  # the number of weights that are exchanged
    whole_bytes: int  # the size of an uncompressed message
    round_steps: int  # the steps in one round
    rounds: int  # the rounds of the whole run
    can_span: bool  # whether the plan may put several rounds between two exchanges
    # False if a round ends by the clock or with the data, and so may exceed `round_steps` by far.
    counts_steps: bool = True
    can_compress: bool = True
    # If all owners can stream: the seconds that each exchange takes, however few bytes it has.
    latency_s: float | None = None
    max_partners: int | None = None  # whose whole models fit into each owner's memory; None for any


@dataclass(frozen=True, slots=True)
class Owner:
    """One owner's measurements. Each time is 0 until it has been measured."""

    steps_s: float  # the time for the steps of a round
    work_s: float  # the time to encode and average compressed messages
    # Bytes per second at which its message reaches all receivers, while all owners send.
    rate: float = math.inf
    whole_work_s: float = 0.0  # the time to encode and average uncompressed messages
    # How many times fewer bytes its line carries with slices than with a message for each receiver.
    saving: float = 1.0

    def speed(self, workload: Workload) -> float:
        """Return how many bits for each weight it can send in a second."""
        return 8 * self.rate * self.saving / workload.weights


@dataclass(frozen=True, slots=True)
class Plan:
    """How the owners exchange their models."""

    bits: tuple[float, ...] = ()  # the bits for each weight, by owner; () for no compression
    rounds: int = 1  # the rounds between two exchanges
    overlap: int = 0  # in steps; only a plan that the job fixes can have any
    fragments: int = 1  # more if the model is streamed


def plan_exchange(workload: Workload, owners: Sequence[Owner]) -> Plan:
    """Return the owners' plan. All members get the same one from the same measurements."""
    round_s = max(owner.steps_s for owner in owners)  # all wait for the slowest
    if round_s < NO_STEPS_S or workload.whole_bytes < MIN_MESSAGE_BYTES:
        return Plan()
    work_s = max(owner.work_s or owner.whole_work_s for owner in owners)
    speeds = [owner.speed(workload) for owner in owners]
    streamed = _streamed(workload, speeds, round_s=round_s, work_s=work_s)
    lacks_memory = workload.max_partners is not None and workload.max_partners < len(owners) - 1
    if streamed and lacks_memory:
        return streamed

    whole_work_s = max(owner.whole_work_s for owner in owners)
    # The time for one exchange of uncompressed messages.
    whole_s = whole_work_s + workload.whole_bytes / min(owner.rate for owner in owners)
    if whole_s <= max(NEGLIGIBLE_S, round_s * (1 / GOOD_SHARE - 1)):
        return Plan()

    enough_s = ENOUGH_BITS / min(speeds)  # a transfer of ENOUGH_BITS on the slowest line
    exchange_s = min(whole_s, work_s + enough_s) if workload.can_compress else whole_s
    rounds = 1
    if workload.can_span:
        wanted = math.ceil(TURN_EXCHANGES * exchange_s / round_s)
        needed = math.ceil(exchange_s / round_s)
        rounds = max(1, needed, min(wanted, workload.rounds // GOOD_EXCHANGES))
        rounds = min(rounds, longest_span(workload.rounds))
    turn_s = rounds * round_s
    # A transfer may always take `free_s`, because the steps then keep STEPS_SHARE of the time. To
    # carry ENOUGH_BITS, it may take as long as the turn. To carry the minimum bits, it has no
    # limit.
    free_s = turn_s * (1 / STEPS_SHARE - 1) - work_s
    steps = rounds * workload.round_steps if workload.counts_steps else math.inf
    transfer_s = _with_minimum_bits(max(free_s, min(enough_s, turn_s)), speeds, steps)
    saves_time = work_s + transfer_s < whole_s
    if not (workload.can_compress and saves_time):
        return Plan((), rounds)
    return streamed or Plan(_fitting_bits(speeds, transfer_s, free_s), rounds)


def _streamed(
    workload: Workload, speeds: Sequence[float], *, round_s: float, work_s: float
) -> Plan | None:
    """Return the plan that streams; None if the owners cannot, or the run is too short."""
    if workload.latency_s is None or not (workload.can_span and workload.can_compress):
        return None
    if min(speeds) == math.inf:  # no line is measured yet
        return None
    enough_s = ENOUGH_BITS / min(speeds)
    exchange_s = work_s + enough_s
    # Each fragment pays the latency. Together, that should take at most half of an exchange.
    has_long_latency = MAX_FRAGMENTS * workload.latency_s > exchange_s / 2
    is_small = workload.weights < MAX_FRAGMENTS * len(speeds) * MIN_SLICE_WEIGHTS
    fragments = FEWER_FRAGMENTS if has_long_latency or is_small else MAX_FRAGMENTS
    work_s += fragments * workload.latency_s

    needed = math.ceil(SLACK * (work_s + enough_s) / round_s)
    with_all_legs = math.ceil(FEWER_FRAGMENTS / workload.round_steps)
    rounds = min(max(needed, with_all_legs), longest_span(workload.rounds))
    steps = rounds * workload.round_steps
    if steps < FEWER_FRAGMENTS:
        return None
    if steps < fragments:  # each leg needs a step
        fragments = FEWER_FRAGMENTS

    # Each exchange has to fit into the shortest leg. Only in a short run does less than `enough_s`
    # fit. Fewer bits cannot save much if the work takes most of that time.
    turn_s = fragments * (steps // fragments) * round_s / workload.round_steps
    fitting_s = max(turn_s / SLACK - work_s, work_s)
    free_s = turn_s / 2 - work_s
    transfer_s = _with_minimum_bits(max(free_s, min(enough_s, fitting_s)), speeds, steps)
    return Plan(_fitting_bits(speeds, transfer_s, free_s), rounds, fragments=fragments)


def _fitting_bits(speeds: Sequence[float], transfer_s: float, free_s: float) -> tuple[float, ...]:
    """Each owner sends the bits that fit into `transfer_s`, but more than ENOUGH_BITS only within
    `free_s`. Otherwise a fast owner would send more while it waits for a slow one, and the slow
    line would have to receive all that."""
    fitting = (min(speed * transfer_s, max(ENOUGH_BITS, speed * free_s)) for speed in speeds)
    return tuple(round(min(MAX_BITS, bits), 2) for bits in fitting)


def longest_span(rounds: int) -> int:
    """Return the largest span that `plan_exchange` chooses for a run of `rounds`."""
    return max(1, min(MAX_FIXED_ROUNDS, rounds // MIN_EXCHANGES))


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
