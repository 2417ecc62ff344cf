"""A view of the member table without the relay-only members, for the program above the overlay.

A relay-only member takes part in membership and failure detection like every member. Because the
training code never sees one, it neither sends it anything nor waits for it.
"""

from __future__ import annotations

from overlay.membership.revocations import Revocations
from overlay.membership.table import Membership
from overlay.wire.entries import Member, MemberEntry, State


class Participants:
    """Answers the queries of the member table as if the relay-only members were unknown."""

    def __init__(self, table: Membership) -> None:
        self._table = table

    @property
    def me(self) -> MemberEntry:
        """This peer's own entry."""
        return self._table.me

    @property
    def my_id(self) -> str:
        return self._table.my_id

    @property
    def version(self) -> int:
        """A number that grows with every change of the table, also of a relay-only member."""
        return self._table.version

    @property
    def revocations(self) -> Revocations:
        """The known revocations, including those of relay-only members."""
        return self._table.revocations

    @property
    def live_count(self) -> int:
        return self._table.live_count - sum(map(self._table.is_live, self._table.relays))

    def get(self, peer: str) -> MemberEntry | None:
        return None if peer in self._table.relays else self._table.get(peer)

    def state(self, peer: str) -> State | None:
        return None if peer in self._table.relays else self._table.state(peer)

    def is_live(self, peer: str) -> bool:
        return self._table.is_participant(peer)

    def entries(self) -> list[MemberEntry]:
        """The entries of all members, live or not, in the order of their ids."""
        return self._without_relays(self._table.entries())

    def live(self) -> list[MemberEntry]:
        return self._without_relays(self._table.live())

    def members(self) -> list[Member]:
        """Like `entries`, but each with its state."""
        relays = self._table.relays
        return [member for member in self._table.members() if member.entry.peer_id not in relays]

    def _without_relays(self, entries: list[MemberEntry]) -> list[MemberEntry]:
        relays = self._table.relays
        return [entry for entry in entries if entry.peer_id not in relays]
