"""What a member tells its partners before a planned exchange, and which measurements they believe.

A member could spoil the plan by claiming to be very slow. But members wait for each other, so a
real slowness makes everyone's turns long. Each member therefore reports how slow its own recent
turns were (`Witness`), and a claim far beyond all other reports is ignored. All members get the
same reports, so they ignore the same claims.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace

from learner.job.planning import Owner

# A measurement may be this many times slower than what the others have seen, plus SLACK_S, because
# they notice a new slowness only one turn later. Both values are guesses.
SLACK = 4.0
SLACK_S = 5.0


@dataclass(frozen=True, slots=True)
class Witness:
    """How slow a member's recent turns were. No partner can have been slower than that."""

    max_s: float = math.inf  # the longest turn, with its exchange
    # The lowest rate of a turn: the bytes of its smallest message, divided by its seconds.
    min_rate: float = 0.0

    @property
    def credible_s(self) -> float:
        """The longest time that a partner can truly report."""
        return SLACK * self.max_s + SLACK_S


@dataclass(frozen=True, slots=True)
class MemberState:
    """What a member tells before exchange `round`, in its note `Conditions`. A fixed plan needs no
    measurements."""

    round: int
    overlap: int  # its steps during that exchange
    reference_digest: str  # of a model that others may have too, such as the initial one; or ''
    group: int  # a digest of itself and the members that train with it
    follows_plan: bool  # whether its turns can have a span and an overlap
    copies: Mapping[str, str]  # the names of the public copies that it keeps, by member
    wants_copies: bool  # whether it would send changes of its copy
    times: Owner = Owner(0.0, 0.0)  # noqa: RUF009 (frozen)
    rates: Mapping[str, float] = field(default_factory=dict)  # bytes per second, by sender
    lacks_kernels: bool = False  # if so, it needs whole messages
    partners: frozenset[str] = frozenset()
    wants_whole: bool = False  # as in `learner.slices.history.Report`
    lacks_link: bool = False
    witness: Witness = Witness()
    latency_s: float | None = None  # as in `learner.slices.history.Report`
    max_partners: int | None = None  # likewise
    training: int = 0  # in its model before the turn (`learner.slices.training`)

    def copy_of(self, member: str) -> str:
        """Name the kept copy of a member's weights. The reference stands in for a missing one."""
        return self.copies.get(member, self.reference_digest)


def has_impossible_times(member: str, states: Mapping[str, MemberState]) -> bool:
    """Whether a member reports a slowness that no other member has seen."""
    witnesses = [states[other].witness for other in states if other != member]
    if not witnesses:
        return False
    max_s = max(witness.credible_s for witness in witnesses)
    min_rate = min(witness.min_rate for witness in witnesses) / SLACK
    times = states[member].times
    if (
        max(times.steps_s, times.work_s, times.whole_work_s, states[member].latency_s or 0.0)
        > max_s
    ):
        return True
    return any(rate < min_rate for rate in states[member].rates.values())


def disbelieved(states: Mapping[str, MemberState]) -> tuple[str, ...]:
    """Return the members whose times the others contradict. With only two, either may be wrong."""
    members = sorted(states) if len(states) > 2 else []
    return tuple(member for member in members if has_impossible_times(member, states))


def credible(states: Mapping[str, MemberState]) -> dict[str, MemberState]:
    """Return all states, but without the measurements of members that `has_impossible_times`."""
    unmeasured = {
        member: replace(state, times=Owner(0.0, 0.0), rates={}, latency_s=state.latency_s and 0.0)
        for member, state in states.items()
        if has_impossible_times(member, states)
    }
    return {**states, **unmeasured}


def rate_of(sender: str, states: Collection[MemberState]) -> float:
    """Return the lowest bytes per second at which any member receives the sender's messages."""
    return min(state.rates.get(sender, math.inf) for state in states)
