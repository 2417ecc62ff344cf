"""The member table, in which each peer keeps the entries and fates of all members of its network.

Rules kept here:
- `merge` applies an entry, and `judge` a fate. Neither checks signatures (see `verification`);
- a member raises its incarnation with every change of its entry, and the highest incarnation wins;
- this peer refutes any fate of itself, unless it has really left;
- the digest covers only live members and revocations, because peers may forget a dead member at
  different times;
- a revoked member stays excluded: no entry and no fate brings it back;
- an absent member stays in the table for `FORGET_S`, and is then moved to `former`. A relay-only
  member stays as long as its certificate is valid, because it cannot dial its hidden clients;
- an old entry does not make a former member alive. The member returns to the table as dead or left;
- a renewed certificate *revives* an absent member whose old one has expired, even with a lower
  incarnation, as after a restore from a backup. The member could not refute its expired entry.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from overlay.addresses import RELAYED
from overlay.identity.certificates import BadCertificate, is_relay
from overlay.membership.digests import Digests, bucket_of
from overlay.membership.duplicates import LEAP, Duplicate
from overlay.membership.former import FormerMembers
from overlay.membership.revocations import Revocations
from overlay.membership.signatures import NoSigner, Signer
from overlay.wire.entries import AGREEING, MAX_VOTES, Fate, Member, MemberEntry, State, Vote
from overlay.wire.revocation import Revocation

# For this time, jobs and users still see an absent member, and new members learn of it.
FORGET_S = 24 * 3600.0
# An honest incarnation never reaches this limit. A fate must be below it, while an entry may equal
# it. So a member can always refute a false claim.
MAX_HEARD_INCARNATION = 2**52


class Change(NamedTuple):
    """A change of the table: `entry` and `state` are the member's new ones, and `before` is the
    previous state (None if the member was unknown)."""

    entry: MemberEntry
    state: State
    before: State | None

    @property
    def is_live(self) -> bool:
        return self.state in _LIVE

    @property
    def appeared(self) -> bool:
        """Whether the member is live now and was not before."""
        return self.state in _LIVE and self.before not in _LIVE

    @property
    def vanished(self) -> bool:
        """Whether the member was live before and is not now."""
        return self.state not in _LIVE and self.before in _LIVE


_LIVE = (State.ALIVE, State.SUSPECT)


class Membership:
    """The entries of all members by peer id, including this peer's own, and the fates of the
    members that are not alive.
    """

    def __init__(self, me: MemberEntry, *, signer: Signer | None = None) -> None:
        self._signer: Signer = signer or NoSigner(me.peer_id)
        me = self._signer.entry(me)
        self._entries: dict[str, MemberEntry] = {me.peer_id: me}
        self._fates: dict[str, Fate] = {}
        # For each member that is dead, has left or is revoked: since when, the oldest first. A
        # member is live exactly if it has an entry and is not in this dict.
        self._not_live_since: dict[str, float] = {}
        # A cache of the fates to which this peer has added its own vote; see `testimony`.
        self._testimonies: dict[str, Fate] = {}
        # Absent members that this peer knows only from a neighbour's table, and has not dialled.
        self.unchecked: set[str] = set()
        # The members that `forget` has moved out of the table. Read-only for callers.
        self.former = FormerMembers(has_certificates=bool(self._signer.authority))
        self._digests = Digests()  # the XOR of a hash for each live member and each revocation
        # Whether `_entries` is shared with a fork, and must be copied before a change.
        self._shared = False
        self._revocations = Revocations()
        # Watches for a second process that runs with this peer's key.
        self.duplicate = Duplicate()
        self.version = 0  # grows with every change
        self._toggle_in_digest(me)
        self.my_id = me.peer_id
        # The relay-only members, live or not. Read-only for callers.
        self.relays: set[str] = {me.peer_id} if is_relay(me.chain) else set()

    def fork(self, my_id: str) -> Membership:
        """A copy of this table for the member `my_id`; simulations start with such copies. Both
        tables share the entries until one changes them."""
        twin = Membership(self._entries[my_id])
        twin._entries = self._entries
        twin._fates = dict(self._fates)
        twin._not_live_since = dict(self._not_live_since)
        twin._digests = self._digests.fork()
        twin._revocations = Revocations(self._revocations.all())
        twin.relays = set(self.relays)
        twin._shared = self._shared = True
        return twin

    # Queries.

    @property
    def me(self) -> MemberEntry:
        """This peer's own entry."""
        return self._entries[self.my_id]

    def has_expired(self, entry: MemberEntry) -> bool:
        """Whether a member's certificate has expired, so that no peer accepts its links."""
        return self._signer.has_expired(entry)

    @property
    def revocations(self) -> Revocations:
        """The known revocations. Callers must not change them."""
        return self._revocations

    @property
    def has_left(self) -> bool:
        """Whether this peer has left the network or was revoked."""
        return self.my_id in self._fates

    @property
    def digest(self) -> int:
        """64 bits that are equal if two tables have the same live members, incarnations and
        revocations."""
        return self._digests.whole

    @property
    def digests(self) -> tuple[int, ...]:
        """The digest of each bucket of the table."""
        return self._digests.buckets

    @property
    def fates(self) -> Mapping[str, Fate]:
        """The fates of the members that are not alive, by peer id."""
        return self._fates

    @property
    def live_count(self) -> int:
        """How many members are live, this peer included."""
        return len(self._entries) - len(self._not_live_since)

    def get(self, peer: str) -> MemberEntry | None:
        """A peer's entry; None if the peer is unknown."""
        return self._entries.get(peer)

    def fate(self, peer: str) -> Fate | None:
        """A peer's fate; None if the peer is alive or unknown."""
        return self._fates.get(peer)

    def state(self, peer: str) -> State | None:
        """A peer's state in this table; None if the peer is unknown."""
        fate = self._fates.get(peer)
        if fate is not None:
            return fate.state
        return State.ALIVE if peer in self._entries else None

    def is_live(self, peer: str) -> bool:
        return peer in self._entries and peer not in self._not_live_since

    def is_participant(self, peer: str) -> bool:
        return self.is_live(peer) and peer not in self.relays

    def live_entry(self, peer: str) -> MemberEntry | None:
        """The entry of a live member, None for any other peer."""
        return None if peer in self._not_live_since else self._entries.get(peer)

    def entries(self) -> list[MemberEntry]:
        """Every entry, in the order of the peer ids."""
        return [self._entries[peer] for peer in sorted(self._entries)]

    def members(self) -> list[Member]:
        """Every member with its state, in the order of the peer ids."""
        return [Member(entry, self._state_of(entry.peer_id)) for entry in self.entries()]

    def live(self) -> list[MemberEntry]:
        """The live members, this peer included, in the order of the peer ids."""
        return [entry for entry in self.entries() if entry.peer_id not in self._not_live_since]

    def live_ids(self) -> Iterator[str]:
        """The ids of the live members, in an arbitrary but deterministic order."""
        return (peer for peer in self._entries if peer not in self._not_live_since)

    def absent(self) -> Iterator[tuple[Member, float]]:
        """Yield the other members that are dead or have left, including former members, each with
        the time at which its absence began. The longest absence comes first.
        """
        for former in self.former:
            yield former.member, former.since
        for peer, since in self._not_live_since.items():
            state = self._fates[peer].state
            if peer != self.my_id and state is not State.REVOKED:
                yield Member(self._entries[peer], state), since

    def testimony(self, peer: str) -> Fate | None:
        """A member's fate in a form that others can verify; None if it is alive or revoked.

        A neighbour accepts a death only with AGREEING (two) votes whose authors it knows. But votes
        are lost at a restart, and their authors may be gone. In these cases this peer adds its own
        vote, unless it has only copied the absence from another table (`unchecked`).
        """
        fate = self._fates.get(peer)
        if fate is None or fate.state is State.REVOKED:
            return None
        # A suspicion needs no further vote, nor does a leave that still has its goodbye.
        if fate.is_live or (fate.state is State.LEFT and fate.votes):
            return fate
        if peer in self.unchecked:
            return fate
        authors = {vote.observer for vote in fate.votes}
        if self.my_id in authors or sum(map(self.is_live, authors)) >= AGREEING:
            return fate
        incarnation = self._entries[peer].incarnation
        signed = self._testimonies.get(peer)
        if signed is None or signed.incarnation != incarnation:
            signature = self._signer.accusation(peer, incarnation, refused=False)
            votes = (Vote(self.my_id, incarnation, refused=False, signature=signature), *fate.votes)
            # Only the member itself can sign a leave, so a leave is passed on as a death.
            signed = Fate(peer, incarnation, State.DEAD, votes[:MAX_VOTES])
            self._testimonies[peer] = signed
        return signed

    def holder(self, address: str) -> str | None:
        """The live member that announces this address, or None."""
        return next((p for p in self.live_ids() if address in self._entries[p].addresses), None)

    def clients(self) -> set[str]:
        """The members whose entries name this peer as a relay."""
        through_me = RELAYED + self.my_id
        return {peer for peer, entry in self._entries.items() if through_me in entry.addresses}

    def differing(self, their_digests: Sequence[int]) -> list[int]:
        """The indices of the buckets in which another peer's table differs from this one."""
        return [
            bucket for bucket, digest in enumerate(self.digests) if digest != their_digests[bucket]
        ]

    def members_in(self, buckets: Iterable[int]) -> list[Member]:
        """The members in some buckets, in the order of the peer ids."""
        wanted = set(buckets)
        peers = sorted(peer for peer in self._entries if bucket_of(peer) in wanted)
        return [Member(self._entries[peer], self._state_of(peer)) for peer in peers]

    # Updates.

    def would_learn(self, entry: MemberEntry) -> bool:
        """Whether `merge` may change the table with this entry. For an entry of this peer itself,
        any difference from the current one counts."""
        held = self._entries.get(entry.peer_id)
        if entry.peer_id in self._revocations:
            return False
        if entry.peer_id == self.my_id:
            return held != entry
        return held is None or entry.incarnation > held.incarnation or self._revives(held, entry)

    def merge(self, entry: MemberEntry, now: float) -> Change | None:
        """Returns None if nothing changes."""
        peer = entry.peer_id
        held = self._entries.get(peer)
        if held is entry:
            return None
        if peer in self._revocations:
            return None
        if peer == self.my_id:
            return self._on_own_entry(entry, now)
        is_revived = held is not None and self._revives(held, entry)
        if held is not None and entry.incarnation <= held.incarnation and not is_revived:
            return None
        if entry.incarnation > MAX_HEARD_INCARNATION:
            return None
        if held is None and self._restore_former(entry, now):
            return None
        before = None if held is None else self._state_of(peer)
        if held is not None and peer not in self._not_live_since:
            self._toggle_in_digest(held)
        self._writable_entries()[peer] = entry
        if is_relay(entry.chain):
            self.relays.add(peer)
        else:
            self.relays.discard(peer)
        fate = self._fates.get(peer)
        # A newer entry refutes the member's fate.
        if fate is not None and (fate.incarnation < entry.incarnation or is_revived):
            del self._fates[peer]
            self._not_live_since.pop(peer, None)
        if peer not in self._not_live_since:
            self._toggle_in_digest(entry)
        return Change(entry, self._state_of(peer), before)

    def judge(self, fate: Fate, now: float) -> Change | None:
        """Returns None if the fate is not new or the member is unknown."""
        peer = fate.peer_id
        entry = self._entries.get(peer)
        # A fate with a lower incarnation than the member's entry has been refuted already.
        if entry is None or not entry.incarnation <= fate.incarnation < MAX_HEARD_INCARNATION:
            return None
        if fate.state is State.REVOKED or peer in self._revocations:
            return None  # only `revoke` changes the state of a revoked member
        if peer == self.my_id:
            return None if self.has_left else self._refute(fate.incarnation)
        held = self._fates.get(peer)
        if not fate.graver_than(held):  # by incarnation, and then suspect < dead < left
            return None
        self._fates[peer] = fate
        self.version += 1
        before = State.ALIVE if held is None else held.state
        if not fate.is_live:
            self._mark_not_live(entry, now)
        # A suspicion of a later incarnation shows that the member has returned.
        elif peer in self._not_live_since:
            del self._not_live_since[peer]
            self._toggle_in_digest(entry)
        return Change(entry, fate.state, before)

    def acquit(self, peer: str) -> Change | None:
        """Make a suspect or dead member alive again without a refutation; None if it is neither."""
        held = self._fates.get(peer)
        if held is None or held.state not in (State.SUSPECT, State.DEAD):
            return None
        del self._fates[peer]
        self.version += 1
        entry = self._entries[peer]
        was_dead = self._not_live_since.pop(peer, None) is not None
        if was_dead:
            self._toggle_in_digest(entry)
        return Change(entry, State.ALIVE, held.state)

    def judge_many(self, fates: Iterable[Fate], now: float) -> list[Change]:
        """Apply many fates like `judge`. A fast path handles the death of a member that was alive
        until now, because thousands of such fates arrive when half of a network fails.
        """
        entries = self._entries
        stored_fates = self._fates
        not_live_since = self._not_live_since
        changes = []
        for fate in fates:
            peer = fate.peer_id
            entry = entries.get(peer)
            if (
                entry is not None
                and entry.incarnation == fate.incarnation < MAX_HEARD_INCARNATION
                and fate.state is State.DEAD
                and peer not in stored_fates
                and peer != self.my_id
                and peer not in self._revocations
            ):
                stored_fates[peer] = fate
                not_live_since[peer] = now
                self.version += 1
                self._toggle_in_digest(entry)
                changes.append(Change(entry, State.DEAD, State.ALIVE))
            elif (change := self.judge(fate, now)) is not None:
                changes.append(change)
        return changes

    def revoke(self, revocation: Revocation, now: float) -> list[Change]:
        """Apply a revocation. Returns no changes if it is not new or concerns no known member."""
        held = self._revocations.held(revocation)
        # A member that names two successors is excluded with both, so this can be several ids.
        excluded = self._revocations.add(revocation)
        if not excluded:
            return []
        self.version += 1
        for peer in excluded:
            self.former.pop(peer)
        # In the digest, the new revocation replaces the one that it supersedes (`held`), if any.
        for toggled in (held, revocation):
            if toggled is not None:
                self._digests.toggle_revocation(toggled)
        entries = [self._entries[peer] for peer in excluded if peer in self._entries]
        return [
            self._mark_revoked(entry, now)
            for entry in entries
            if self._state_of(entry.peer_id) is not State.REVOKED
        ]

    def expire(self, unix_s: float) -> None:
        """Forget the revocations and the former members for which no certificate is valid now."""
        for revocation in self._revocations.end(unix_s):
            self._digests.toggle_revocation(revocation)
            self.version += 1
        # Keep the former members if this peer's own certificate seems to have expired too, because
        # its clock may be wrong.
        if not self.has_expired(self.me) and self.former.end(unix_s):
            self.version += 1

    def _mark_revoked(self, entry: MemberEntry, now: float) -> Change:
        peer = entry.peer_id
        before = self._state_of(peer)
        self._fates[peer] = Fate(peer, entry.incarnation, State.REVOKED)
        self._mark_not_live(entry, now)
        return Change(entry, State.REVOKED, before)

    def _mark_not_live(self, entry: MemberEntry, now: float) -> None:
        was_live = self._not_live_since.pop(entry.peer_id, None) is None
        if was_live:
            self._toggle_in_digest(entry)
        self._not_live_since[entry.peer_id] = now  # inserted last: `forget` relies on this order

    def update_me(self, **changes: Any) -> Change:
        """Change this peer's own entry, and raise its incarnation by one."""
        return self._renew(self.me.incarnation + 1, **changes)

    def leave(self, now: float) -> Fate:
        """Mark this peer as left. Returns the signed fate to send to the others."""
        incarnation = self.me.incarnation
        fate = Fate(self.my_id, incarnation, State.LEFT, self._signer.goodbye(incarnation))
        self._fates[self.my_id] = fate
        self._not_live_since[self.my_id] = now
        self._toggle_in_digest(self.me)
        return fate

    def forget(self, now: float) -> list[str]:
        """Remove the members that have not been live for FORGET_S, and return their ids. Unless
        they are revoked, they become former members.
        """
        old = []
        for peer, since in self._not_live_since.items():  # the oldest first
            if now - since <= FORGET_S:
                break
            if peer != self.my_id and not self._is_valid_relay(peer):
                old.append(peer)
        for peer in old:
            state = self._fates.pop(peer).state
            member = Member(self._writable_entries().pop(peer), state)
            since = self._not_live_since.pop(peer)
            if state is not State.REVOKED:
                self.former.add(member, since)
            self._testimonies.pop(peer, None)
            self.unchecked.discard(peer)
            self.relays.discard(peer)
        return old

    def _is_valid_relay(self, peer: str) -> bool:
        if peer not in self.relays or peer in self._revocations:
            return False
        return not self.has_expired(self._entries[peer])

    def _state_of(self, peer: str) -> State:
        fate = self._fates.get(peer)
        return State.ALIVE if fate is None else fate.state

    def _restore_former(self, entry: MemberEntry, now: float) -> bool:
        """Handle an entry that may belong to a former member. If it is no newer than the stored
        entry, put the member back into the table as dead or left, and return True.
        """
        former = self.former.pop(entry.peer_id)
        if former is None:
            return False
        held = former.member.entry
        if held.incarnation < entry.incarnation or self._is_renewed(held, entry):
            return False
        self._writable_entries()[held.peer_id] = held
        self._fates[held.peer_id] = Fate(held.peer_id, held.incarnation, former.member.state)
        self._not_live_since[held.peer_id] = now
        if is_relay(held.chain):
            self.relays.add(held.peer_id)
        return True

    def _revives(self, held: MemberEntry, entry: MemberEntry) -> bool:
        return held.peer_id in self._not_live_since and self._is_renewed(held, entry)

    def _is_renewed(self, held: MemberEntry, entry: MemberEntry) -> bool:
        """Whether `entry` has a valid certificate in place of the expired one in `held`."""
        if held.chain == entry.chain or not self.has_expired(held):
            return False
        try:
            return not self.has_expired(entry)
        except BadCertificate:  # an entry that is not verified yet
            return False

    def _on_own_entry(self, entry: MemberEntry, now: float) -> Change | None:
        """Handle an entry of this peer itself that another peer has sent. It is never stored.

        A different entry comes from before a restart, or from a second process with the same key.
        This peer refutes it with a large step (LEAP), so only a running process can ever answer
        with a higher one. `duplicate` detects that, and then limits the rate of refutations.
        """
        current = self.me
        if entry == current or entry.incarnation < current.incarnation or self.has_left:
            return None
        is_due = self.duplicate.hear(entry, now)
        return self._refute(entry.incarnation, by=LEAP) if is_due else None

    def _refute(self, incarnation: int, *, by: int = 1) -> Change | None:
        """Take an incarnation that is `by` above this one, within the limit."""
        if incarnation >= MAX_HEARD_INCARNATION:
            return None
        return self._renew(min(incarnation + by, MAX_HEARD_INCARNATION))

    def _renew(self, incarnation: int, **changes: Any) -> Change:
        """Sign and store a new entry of this peer."""
        self._toggle_in_digest(self.me)
        changed = msgspec.structs.replace(self.me, incarnation=incarnation, **changes)
        me = self._signer.entry(changed)
        self._writable_entries()[self.my_id] = me
        self._toggle_in_digest(me)
        return Change(me, State.ALIVE, State.ALIVE)

    def _writable_entries(self) -> dict[str, MemberEntry]:
        """Return the entries for a change, and count that change in `version`. The entries are
        copied first if a fork shares them.
        """
        self.version += 1
        if self._shared:
            self._entries = dict(self._entries)
            self._shared = False
        return self._entries

    def _toggle_in_digest(self, entry: MemberEntry) -> None:
        """Add an entry to the digests, or remove it if they contain it. Call this whenever a member
        becomes live or stops being live, and for both the old and the new entry of a live member.
        """
        self._digests.toggle(entry.peer_id, entry.incarnation)
