"""Decides with which round a peer continues after a network split. Without I/O.

The groups of peers on both sides have trained on, so they may be in different rounds.

Rules kept here and in `daemon.job.round.counter`:
- a round counts only if this peer had partners in it, or skipped a stalled partner, or
  a neighbour has completed that round. A peer that is cut off repeats its round, so it neither runs
  ahead of the others nor ends their job;
- a peer that has never trained this job with others does not wait for them: all its rounds count;
- when two groups meet, the group that is behind jumps to the higher round. One exception: a small
  group that is far ahead returns to the round of the large group, whose model has seen more data.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import takewhile

from daemon.job.state.round_result import RoundResult

# The store's key for the last runs that this peer has trained with others.
TOGETHER = "together"
# A group is small if the other group is SIZE_FACTOR times as large. A group is far ahead if its
# lead is more than FAR_FRACTION of the job's rounds.
SIZE_FACTOR = 1.3
FAR_FRACTION = 0.05
# On a sparse graph, fast and slow peers of one group are a few rounds apart. That is never far.
MAX_NEAR_ROUNDS = 4
# The size of a group is a moving average over about MEAN_S, in which one round weighs at most
# MAX_ROUND_WEIGHT. So when two groups meet, each still knows how large it was during the split.
MEAN_S = 60.0
MAX_ROUND_WEIGHT = 0.3


def leads(
    round: int, size: float, *, my_round: int, my_size: float, lead: float, rounds: int
) -> bool:
    """Whether a peer in `my_round` has to jump to the `round` of a neighbour.

    `size` and `my_size` are the sizes of their groups. Peers that are at most `lead` rounds apart
    are partners, and do not jump. `rounds` is the job's number of rounds."""
    ahead = round - my_round
    if abs(ahead) <= lead:
        return False
    if not size:  # the neighbour has trained no round since its start
        return ahead > 0
    is_far = abs(ahead) > max(FAR_FRACTION * rounds, MAX_NEAR_ROUNDS)
    if ahead > 0:
        return not (is_far and my_size >= SIZE_FACTOR * size)
    return is_far and size >= SIZE_FACTOR * my_size


def size_after(size: float, members: int, round_s: float) -> float:
    """Update the moving average `size` of a peer's group, after a round of `round_s` seconds in
    which `members` peers trained. A `size` of 0 means that there is no average yet.
    """
    if not size:
        return members
    weight = min(MAX_ROUND_WEIGHT, round_s / MEAN_S)
    return size + weight * (members - size)


def repeats(history: Sequence[RoundResult]) -> int:
    """Count how often a peer that is cut off has repeated its last round. `history` has the oldest
    round first.
    """
    round_numbers = [result.round for result in history if result.merged is None]
    last_repeats = takewhile(lambda number: number == round_numbers[-1], reversed(round_numbers))
    return max(0, sum(1 for _ in last_repeats) - 1)
