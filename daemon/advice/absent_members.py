"""The doctor's findings on members that are away or have expired certificates."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence

from daemon.advice.finding import Finding
from daemon.node import Node
from gossipd.messages import Message, Remedy
from overlay.identity.certificates import read_chain
from overlay.identity.ids import short
from overlay.membership.table import Membership
from overlay.wire.entries import Member, MemberEntry, State

MAX_NAMED = 5  # a finding names at most this many members; the others are only counted
# The API method `overlay.members` lists at most this many former members; the longest absences are
# left out.
MAX_LISTED = 100


def has_expired(table: Membership, member: Member) -> bool:
    """Whether a member's last known certificate has expired. A revoked member does not count."""
    return member.state is not State.REVOKED and table.has_expired(member.entry)


def expired_former(table: Membership) -> list[Member]:
    """Return the former members whose certificates have expired, the longest absence first."""
    now = time.time()
    return [former.member for former in table.former if former.expires_at <= now][-MAX_LISTED:]


def examine_absent(node: Node) -> Iterator[Finding]:
    """Yield findings about the members that do not answer, and the members that need a new ticket.

    Relays that do not answer are left out, because they have their own finding. So is a member
    whose name is used by a live member, which has probably replaced it.
    """
    table = node.overlay.table
    now = time.time()
    # With an expired certificate, this peer has no links, and so no news of the others.
    if table.has_expired(table.me):
        return
    absent = [(former.member, former.expires_at <= now) for former in table.former]
    absent += [(m, has_expired(table, m)) for m in table.members() if not m.is_live]
    live_names = {entry.name for entry in table.live()}
    unreachable = []
    expired = []
    for member, is_expired in absent:
        if member.entry.name in live_names:
            continue
        # The founder renews its own certificate when it starts.
        if is_expired and read_chain(member.entry.chain).role != "founder":
            expired.append(member.entry)
        elif member.state is State.DEAD and member.entry.peer_id not in table.relays:
            unreachable.append(member.entry)
    revoke_remedy = Remedy(
        "if one is gone for good, the founder runs: gossipctl revoke ID", page=""
    )
    if unreachable:
        remedy = "gossipd keeps dialling; ask whether their daemons run and their lines work"
        message = Message(f"no answer from {_names(unreachable)}", remedy, revoke_remedy)
        yield Finding("absent", "note", message)
    if expired:
        return_remedy = Remedy(
            "to return, each needs a new ticket from an issuer (gossipctl invite), and then runs"
            " gossipd start --join TICKET, or gossipctl join TICKET; a relay is added again",
            page="to return, each needs a new invitation from the founder",
        )
        text = f"expired certificates: {_names(expired)}"
        yield Finding("expired", "note", Message(text, return_remedy, revoke_remedy))


def _names(entries: Sequence[MemberEntry]) -> str:
    names = ", ".join(f"{e.name} ({short(e.peer_id)})".strip() for e in entries[-MAX_NAMED:])
    more = len(entries) - MAX_NAMED
    return f"{names} and {more} more" if more > 0 else names
