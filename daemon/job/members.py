"""Computes from the members' notices what each of them does in the current run.

Without I/O; the time is an argument. `daemon.job.posting.member_watch` collects the inputs, and
keeps the result in `LocalPeer.members`. The work is linear in the number of members.

A member that does not train says why by a reason code (`learner.job.reasons`). The table shows in
which fields of `Members` a member with each code appears:

    code                          left_out   ended   stalled   interrupted   preparing
    ENDED                                    x
    STALLED                                          x
    SKIPPED                       x                  x         x
    NO_SCRIPT, PAUSED, FAILED     x                            x
    PREPARING                     x                                          x
    any other, or a withdrawal    x

Only members of `Network.other_learners` can get into the last three columns by their code. A member
is also interrupted if it has trained this run and is no longer live, unless it has ended or
withdrawn.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Set
from dataclasses import dataclass, field

from learner.job import reasons

# Reasons that often pass soon, so the end of a run waits a while for such a member.
INTERRUPTIONS = (reasons.SKIPPED, reasons.NO_SCRIPT, reasons.PAUSED, reasons.FAILED)


@dataclass(frozen=True, slots=True)
class Members:
    """The members of a run, by what they do. Members are given by their ids.

    This peer itself can be in `ready`, `left_out` and `ended`, like any other member.
    """

    # Members that count for `training.min_peers`, even without a link to this peer.
    ready: frozenset[str] = frozenset()
    # Members that do not train. Their models are not averaged, so no round waits for them.
    left_out: frozenset[str] = frozenset()
    ended: frozenset[str] = frozenset()  # members whose training scripts have ended
    # Members that make no progress. Rounds first wait for one (STALLED), and then go on (SKIPPED).
    stalled: frozenset[str] = frozenset()
    # Members that still compute features with the base, and join afterwards.
    preparing: frozenset[str] = frozenset()
    expected: frozenset[str] = frozenset()  # other members whose scripts will probably come
    # Members that may soon train again, each with the Trio time at which this peer noticed the
    # interruption.
    interrupted: Mapping[str, float] = field(default_factory=dict)
    others_ended: bool = False  # whether all of `Network.other_learners` are `ended` or `left_out`
    ended_and_left: int = 0  # how many of `ended` are not live


@dataclass(frozen=True, slots=True)
class Reports:
    """What the members' notices say about the run, by member id."""

    reason_codes: Mapping[str, str] = field(default_factory=dict)
    # The members that have declined or withdrawn, with the kind of each withdrawal.
    withdrawals: Mapping[str, str] = field(default_factory=dict)
    ready: Set[str] = frozenset()
    trained: Set[str] = frozenset()  # the members that have trained in this run
    # The members that expect to run a script (`daemon.job.scripts.expected`).
    with_script: Set[str] = frozenset()
    # The members whose scripts had ended before this daemon started.
    ended_before: Set[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Network:
    """What the member table says."""

    is_live: Callable[[str], bool]
    # The other live members that have a learner for this job, and are not blocked.
    other_learners: Set[str] = frozenset()
    # The members from which no notice of readiness can be expected, as in a large network.
    silent: Set[str] = frozenset()


def members_of(reports: Reports, network: Network, *, before: Members, now: float) -> Members:
    """Compute what the members do. An interruption that was already in `before` keeps its time."""
    codes = {**reports.reason_codes, **reports.withdrawals}
    others = network.other_learners

    def with_code(*wanted: str) -> frozenset[str]:
        return frozenset(peer for peer, code in codes.items() if code in wanted)

    ended = with_code(reasons.ENDED).union(reports.ended_before)
    left_out = frozenset(codes) - with_code(reasons.ENDED, reasons.STALLED)
    may_return = reports.trained - ended - reports.withdrawals.keys()
    away = {peer for peer in may_return if not network.is_live(peer)}
    interrupted = away | with_code(*INTERRUPTIONS).intersection(others)
    # A member that only waits for its script, or for its owner's approval, is still `expected`.
    will_not_train = left_out - with_code(reasons.NO_SCRIPT, reasons.APPROVAL)
    return Members(
        # A silent member is presumed ready, unless it has given a reason for not training.
        ready=frozenset(reports.ready | (network.silent - left_out)),
        left_out=left_out,
        ended=ended,
        stalled=with_code(reasons.STALLED, reasons.SKIPPED).intersection(others),
        preparing=with_code(reasons.PREPARING).intersection(others),
        expected=frozenset(reports.with_script & others) - will_not_train - ended,
        interrupted={peer: before.interrupted.get(peer, now) for peer in interrupted},
        others_ended=others <= ended | left_out,
        ended_and_left=sum(not network.is_live(peer) for peer in ended),
    )
