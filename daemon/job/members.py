"""What the members do in the current run, as one value that is computed from their notices.

A *notice* is a signed message of one member to all others (`posting.notices`).

Without I/O; the time is an argument. `daemon.job.posting.member_watch` collects the inputs, and
keeps the result in `LocalPeer.members`. The work is linear in the number of members.

A member that does not train says why by a *reason code* (`learner.job.reasons`):

    code                          left_out   ended   stalled   interrupted   preparing
    ENDED                                    x
    STALLED                                          x
    SKIPPED                       x                  x         x
    NO_SCRIPT, PAUSED, FAILED     x                            x
    PREPARING                     x                                          x
    any other, or a withdrawal    x

The last three columns have only other live learners. A member that has trained and is away now is
interrupted too.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Set
from dataclasses import dataclass, field

from learner.job import reasons

# Reasons that often pass soon, so the end of a run waits a while for such a member.
INTERRUPTIONS = (reasons.SKIPPED, reasons.NO_SCRIPT, reasons.PAUSED, reasons.FAILED)


@dataclass(frozen=True, slots=True)
class Members:
    """Sets of member ids. This peer is in `ready`, `left_out` and `ended` like any other."""

    ready: frozenset[str] = frozenset()  # they count for `min_peers`, even without a link
    left_out: frozenset[str] = frozenset()  # their models are not mixed, so no peer waits for them
    ended: frozenset[str] = frozenset()  # their training scripts have ended
    stalled: frozenset[str] = frozenset()  # they make no progress
    preparing: frozenset[str] = frozenset()  # they apply a pretrained base, and join afterwards
    expected: frozenset[str] = frozenset()  # other learners whose scripts will probably come
    older: frozenset[str] = frozenset()  # their releases do not say whether they are ready
    # They may soon train again. With the Trio time at which this peer noticed the interruption.
    interrupted: Mapping[str, float] = field(default_factory=dict)
    others_ended: bool = False  # whether all other live learners are `ended` or `left_out`
    ended_and_left: int = 0  # how many of `ended` are not live


@dataclass(frozen=True, slots=True)
class Reports:
    """What the members' notices say about the run, by member id."""

    reason_codes: Mapping[str, str] = field(default_factory=dict)
    withdrawals: Mapping[str, str] = field(default_factory=dict)  # with the kind of each
    ready: Set[str] = frozenset()
    trained: Set[str] = frozenset()
    with_script: Set[str] = frozenset()  # see `daemon.job.scripts.expected`
    ended_before: Set[str] = frozenset()  # their scripts had ended before this daemon started


@dataclass(frozen=True, slots=True)
class Network:
    """What the member table says. From `silent` members no notice of readiness can be expected."""

    is_live: Callable[[str], bool]
    other_learners: Set[str] = frozenset()  # the live ones that are not blocked
    older: frozenset[str] = frozenset()
    silent: Set[str] = frozenset()


def members_of(reports: Reports, network: Network, *, before: Members, now: float) -> Members:
    """Compute what the members do. Interruptions that go on keep their times from `before`."""
    codes = {**reports.reason_codes, **reports.withdrawals}
    others = network.other_learners

    def with_code(*wanted: str) -> frozenset[str]:
        return frozenset(peer for peer, code in codes.items() if code in wanted)

    ended = with_code(reasons.ENDED).union(reports.ended_before)
    left_out = frozenset(codes) - with_code(reasons.ENDED, reasons.STALLED)
    may_return = reports.trained - ended - reports.withdrawals.keys()
    away = {peer for peer in may_return if not network.is_live(peer)}
    interrupted = away | with_code(*INTERRUPTIONS).intersection(others)
    will_not_train = left_out - with_code(reasons.NO_SCRIPT, reasons.APPROVAL)
    return Members(
        # A silent member is presumed ready, unless it has given a reason for not training.
        ready=frozenset(reports.ready | (network.silent - left_out)),
        left_out=left_out,
        ended=ended,
        stalled=with_code(reasons.STALLED, reasons.SKIPPED).intersection(others),
        preparing=with_code(reasons.PREPARING).intersection(others),
        expected=frozenset(reports.with_script & others) - will_not_train - ended,
        older=network.older,
        interrupted={peer: before.interrupted.get(peer, now) for peer in interrupted},
        others_ended=others <= ended | left_out,
        ended_and_left=sum(not network.is_live(peer) for peer in ended),
    )
