"""What a member tells its partners before a planned exchange, and which measurements they believe.

A turn and its exchange take about equally long at all members, because they wait for each other. So
a real slowness shows in every member's `Witness`, and an invented one in none of the others'. The
witnesses travel in the states, so that all members ignore the same measurements.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from learner.job.planning import Owner

# A measurement may be this many times slower than what the others have seen, plus SLACK_S. Guesses:
# the others notice a new slowness one turn later.
SLACK = 4.0
SLACK_S = 5.0


@dataclass(frozen=True, slots=True)
class Witness:
    """The worst that a member's recent turns allow for any member."""

    max_s: float = math.inf  # the longest turn, with its exchange
    min_rate: float = 0.0  # the bytes of a turn's smallest message, over that turn's seconds


@dataclass(frozen=True, slots=True)
class MemberState:
    """What a member knows before exchange `round`. The note `Conditions` carries these fields, and
    describes them. A fixed plan needs no measurements."""

    round: int
    overlap: int
    reference_digest: str
    group: int
    follows_plan: bool
    copies: Mapping[str, str]
    wants_copies: bool
    times: Owner = Owner(0.0, 0.0)  # noqa: RUF009 (frozen)
    rates: Mapping[str, float] = field(default_factory=dict)
    lacks_kernels: bool = False
    partners: frozenset[str] = frozenset()
    refused: frozenset[str] = frozenset()
    witness: Witness = Witness()

    def copy_of(self, member: str) -> str:
        """Name the kept copy of a member's weights. The joint model stands in for a missing one."""
        return self.copies.get(member, self.reference_digest)


def has_impossible_times(member: str, states: Mapping[str, MemberState]) -> bool:
    """Whether a member reports a slowness that no other member has seen."""
    witnesses = [states[other].witness for other in states if other != member]
    if not witnesses:
        return False
    max_s = SLACK * max(witness.max_s for witness in witnesses) + SLACK_S
    min_rate = min(witness.min_rate for witness in witnesses) / SLACK
    times = states[member].times
    if max(times.steps_s, times.work_s, times.whole_work_s) > max_s:
        return True
    return any(rate < min_rate for rate in states[member].rates.values())


def credible(states: Mapping[str, MemberState]) -> dict[str, MemberState]:
    """Drop the measurements of each member that `has_impossible_times`. It keeps its weight."""
    unmeasured = {
        member: replace(state, times=Owner(0.0, 0.0), rates={})
        for member, state in states.items()
        if has_impossible_times(member, states)
    }
    return {**states, **unmeasured}
