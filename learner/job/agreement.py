"""Which members keep the joint model when their digests differ, and how the others get it back.

Theory of operation. Before an exchange, each member sends its `MemberState`, with the digest of its
joint model. The largest group with one digest are the holders. They go on with compressed messages.
Any other member *sits out*: it trains, and exchanges nothing. Once all holders name it as a
partner, it is an entrant. It fetches the joint model from one holder, and sends changes of that.
The holders wait for its message, so their model stays the same however long the download takes.

    holds --differs--> sits out --named by all holders--> enters --same digest--> holds
                           ^--------- differs again: refused for a while ----'

Rules kept here:
- all members find the same holders and entrants, from states that were sent before the exchange;
- a tie has no holders, and blames no member. Whole messages then make a new joint model;
- a member that has to enter again and again, without having been away, is refused for longer each
  time. So a faulty member cannot make the others wait often. Only the entries in an `Agreement`
  count: a member whose notes name a later round can fetch more often, but the holders do not wait
  for it;
- after a network split, an entrant adds what it has learnt meanwhile (`History.own_share`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass

from learner.job.member_state import MemberState

# For how many exchanges a member may not enter again, after its first, second, and any later entry.
# With four owners, an entry takes about as long as two turns.
REFUSED_EXCHANGES = (2, 16, 128)
# A member's entries are forgotten after this many successive exchanges as a holder. A guess.
FORGIVEN_AFTER = 3


@dataclass(frozen=True, slots=True)
class Agreement:
    """Who sends changes of the joint model with this digest, in one exchange."""

    digest: str
    holders: frozenset[str]
    entrants: frozenset[str] = frozenset()
    refused: frozenset[str] = frozenset()  # these differ, and have entered too recently

    @property
    def members(self) -> frozenset[str]:
        """The members that exchange messages this time."""
        return self.holders | self.entrants


def agreement_at(me: str, states: Mapping[str, MemberState]) -> Agreement | None:
    """Find the agreement in the states of one exchange; None if there are no holders."""
    if agreement := _agreement_of(states):
        return agreement
    # Two equal halves of a split network tie when they meet. But some members may not have seen the
    # other half yet, and go on with their own. So decide again, and count a member with another
    # digest only if it and this peer name each other as partners.
    own = states[me]
    own_half = {
        member: state
        for member, state in states.items()
        if state.reference_digest == own.reference_digest
        or (member in own.partners and me in state.partners)
    }
    return _agreement_of(own_half)


def _agreement_of(states: Mapping[str, MemberState]) -> Agreement | None:
    counts = Counter(state.reference_digest for state in states.values() if state.reference_digest)
    # The holders' digest must be the only most frequent one, and at least two members must have it.
    largest = [digest for digest in counts if counts[digest] == max(counts.values()) > 1]
    if len(largest) != 1:
        return None
    holders = frozenset(
        member for member in states if states[member].reference_digest == largest[0]
    )
    differing = frozenset(states) - holders
    # One faulty holder must not keep a member out. So a refusal needs a majority of the holders,
    # and a holder's list of partners is ignored if it names no holder. An entrant must be in all
    # other lists, because a holder that does not mix its message would get another digest.
    refusals = Counter(member for holder in holders for member in states[holder].refused)
    refused = frozenset(member for member in differing if 2 * refusals[member] > len(holders))
    lists = [states[holder].partners for holder in holders if states[holder].partners & holders]
    invited = frozenset.intersection(*lists) if lists else frozenset()
    # An entrant must itself have the whole group as partners, or it would differ again at once.
    group = holders | invited
    entrants = frozenset(
        member
        for member in (differing & invited) - refused
        if group - {member} <= states[member].partners
    )
    return Agreement(largest[0], holders, entrants, refused)


@dataclass(slots=True)
class _Entries:
    count: int = 0  # the member's recent entries
    refused_for: int = 0  # further exchanges
    held_for: int = 0  # successive exchanges as a holder


@dataclass(frozen=True, slots=True)
class _Moment:
    round: int
    trained: int  # the rounds that this peer has really trained; it may skip or repeat some


class History:
    """What a peer remembers of earlier exchanges, for its own entries and those of others."""

    def __init__(self, round: int) -> None:
        """`round` is the last complete one."""
        self._entries: dict[str, _Entries] = {}
        self.on_model_replaced(round)

    def on_model_replaced(self, round: int) -> None:
        """Forget this peer's own training, because the new model does not contain it."""
        self._start = _Moment(round, trained=0)
        self._trained = 0
        self._mixed_at: dict[str, _Moment] = {}  # when this peer last mixed with each member
        # The members that have stayed in reach since they last mixed with this peer; None before
        # any turn.
        self._in_reach: set[str] | None = None

    def on_restarted(self, member: str) -> None:
        """Let a member enter at once, because its owner may have mended the fault."""
        self._entries.pop(member, None)

    def after_exchange(
        self,
        agreement: Agreement | None,
        *,
        round: int,
        trained_rounds: int,
        in_reach: Collection[str],
        mixed: Collection[str],
    ) -> None:
        """Count the turn of `trained_rounds` that has ended with exchange `round`. `in_reach` are
        the members that this peer could reach, and `mixed` those whose messages it has mixed."""
        self._trained += trained_rounds
        self._mixed_at |= dict.fromkeys(mixed, _Moment(round, self._trained))
        always = in_reach if self._in_reach is None else self._in_reach.intersection(in_reach)
        self._in_reach = {*always, *mixed}

        holders = agreement.holders if agreement else frozenset()
        for member, entries in list(self._entries.items()):
            entries.refused_for = max(0, entries.refused_for - 1)
            entries.held_for = entries.held_for + 1 if member in holders else 0
            if member not in in_reach:  # its absence explains why it will differ
                entries.count = 0
            if entries.held_for >= FORGIVEN_AFTER:
                del self._entries[member]
        for member in agreement.entrants if agreement else ():
            entries = self._entries.setdefault(member, _Entries())
            entries.count = min(entries.count + 1, len(REFUSED_EXCHANGES))
            entries.refused_for = REFUSED_EXCHANGES[entries.count - 1]

    def refused(self, *, is_last: bool) -> frozenset[str]:
        """Return the members that may not enter the next exchange. All may enter a run's last one,
        or the merge would average in a model that was trained alone."""
        if is_last:
            return frozenset()
        return frozenset(member for member in self._entries if self._entries[member].refused_for)

    def own_share(self, holders: Collection[str], *, round: int) -> float:
        """Return how much of its own model this peer keeps when it enters after `round`.

        That is 0 without a split. Otherwise it is the fraction of the rounds since the split that
        this peer has trained: 1 for a half of the network, and nearly 0 for a machine that has
        slept.
        """
        # There was a split if most holders have been out of reach. The others may be members of
        # this peer's own half that have entered before it.
        other_half = set() if self._in_reach is None else set(holders) - self._in_reach
        if 2 * len(other_half) <= len(holders):
            return 0.0
        moments = [self._mixed_at.get(holder, self._start) for holder in other_half]
        last_mixed = max(moments, key=lambda moment: moment.round)
        return min(1.0, (self._trained - last_mixed.trained) / max(1, round - last_mixed.round))
