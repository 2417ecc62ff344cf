"""Decides with which round a peer continues after a network split. The groups on both sides have
trained on, so they may be in different rounds. Without I/O.

Rules kept here and in `daemon.job.round.counter`:
- a round counts only if this peer has partners in it, skips a stalled one, or a neighbour has
  completed it. A peer that is cut off repeats its round, so it neither runs ahead of the others nor
  ends their job;
- a peer that has never trained this job with others does not wait for them: all its rounds count;
- when two groups meet, the one that is behind jumps to the higher round. One exception: a small
  group that is far ahead returns to the round of the large one, whose model has seen more data.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import takewhile

from daemon.job.state.round_result import RoundResult

# In the store: the last runs that this peer has trained with others.
TOGETHER = "together"
# A group is small if the other one is SIZE_FACTOR times as large. It is far ahead if its lead is
# more than the share FAR_SHARE of the job's rounds.
SIZE_FACTOR = 1.3
FAR_SHARE = 0.05
# On a sparse graph, fast and slow peers of one group are a few rounds apart. That is never far.
MAX_NEAR_ROUNDS = 4
# The size of a group is a mean over about this time, or over some rounds if they are longer: when
# groups meet, each still knows how large it was.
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
    if not size:  # protocol version 12 does not report it
        return ahead > 0
    is_far = abs(ahead) > max(FAR_SHARE * rounds, MAX_NEAR_ROUNDS)
    if ahead > 0:
        return not (is_far and my_size >= SIZE_FACTOR * size)
    return is_far and size >= SIZE_FACTOR * my_size


def size_after(size: float, members: int, round_s: float) -> float:
    """The mean size of a peer's group after a round, with so many training `members`."""
    if not size:
        return members
    weight = min(MAX_ROUND_WEIGHT, round_s / MEAN_S)
    return size + weight * (members - size)


def repeats(history: Sequence[RoundResult]) -> int:
    """How often a peer that is cut off has repeated its round. `history`: oldest first."""
    numbers = [result.round for result in history if result.merged is None]
    same = takewhile(lambda number: number == numbers[-1], reversed(numbers))
    return max(0, sum(1 for _ in same) - 1)
