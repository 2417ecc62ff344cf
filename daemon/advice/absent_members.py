"""Finds the members that are away or have expired certificates, and says how they can return.

These are findings of the doctor (`daemon.advice.finding`). A *former* member is one that the member
table no longer lists, but still remembers.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence

from daemon.advice.finding import Finding
from daemon.node import Node
from gossipd.messages import Message, Remedy
from overlay.identity.certificates import read_chain
from overlay.identity.ids import short
from overlay.membership.table import Membership
from overlay.wire.records import Member, Record, State

MAX_NAMED = 5  # in a finding; the others are counted
MAX_LISTED = 100  # former members in `overlay.members`; the longest absences are left out


def has_expired(table: Membership, member: Member) -> bool:
    """Whether the last certificate that this peer knows of a member has ended."""
    return member.state is not State.REVOKED and table.has_expired(member.record)


def expired_former(table: Membership) -> list[Member]:
    """The former members whose last known certificates have ended, the longest absence first."""
    now = time.time()
    return [former.member for former in table.former if former.expires_at <= now][-MAX_LISTED:]


def examine_absent(node: Node) -> Iterator[Finding]:
    """Name the members that do not answer, and those that need a new ticket. Relays have their own
    finding, and a member whose name a live one has was probably replaced by that one."""
    table = node.overlay.table
    now = time.time()
    if table.has_expired(table.me):  # it has no links, so what it knows of the others is old
        return
    absent = [(former.member, former.expires_at <= now) for former in table.former]
    absent += [(m, has_expired(table, m)) for m in table.members() if not m.is_live]
    live_names = {record.name for record in table.live()}
    silent = []
    expired = []
    for member, is_expired in absent:
        if member.record.name in live_names:
            continue
        # The founder renews its own certificate when it starts.
        if is_expired and read_chain(member.record.chain).role != "founder":
            expired.append(member.record)
        elif member.state is State.DEAD and member.record.peer_id not in table.relays:
            silent.append(member.record)
    retire = Remedy("if one is gone for good, the founder runs: gossipctl revoke ID", page="")
    if silent:
        remedy = "gossipd keeps dialling; ask whether their daemons run and their lines work"
        message = Message(f"no answer from {_names(silent)}", remedy, retire)
        yield Finding("absent", "note", message)
    if expired:
        way_back = Remedy(
            "to return, each needs a new ticket from an issuer (gossipctl invite), and then runs"
            " gossipd start --join TICKET, or gossipctl join TICKET; a relay is added again",
            page="to return, each needs a new invitation from the founder",
        )
        text = f"expired certificates: {_names(expired)}"
        yield Finding("expired", "note", Message(text, way_back, retire))


def _names(records: Sequence[Record]) -> str:
    """The names and ids of the last few members, and the number of the others."""
    names = ", ".join(f"{r.name} ({short(r.peer_id)})".strip() for r in records[-MAX_NAMED:])
    more = len(records) - MAX_NAMED
    return f"{names} and {more} more" if more > 0 else names
