"""Says in an owner's words why an invitation cannot be used.

The message names sites. Addresses and the network's own reason go into the error's `details`.
"""

from __future__ import annotations

import time

from daemon.control.errors import Code, RpcError
from overlay.enrolment.tickets import Ticket

SOME_SITE = "the inviting site"
# By the kind of `Denied`; '' if nothing has answered.
TEMPORARY = {
    "": "{site} cannot be reached. Ask it whether its computer is on and gossipd is open. If so,"
    " send the details below to your IT department and to theirs.",
    "away": "{site} is not online. Ask it to turn its computer on and to open gossipd.",
    "busy": "{site} is busy with other invitations.",
}
FINAL = {
    "used": "This invitation was used already. If that was on this computer, the study is under"
    " “All studies”. Otherwise ask {site} for a new one.",
    "expired": "This invitation has expired, or was replaced. Ask {site} for the newest one.",
    "unknown": "{site} does not know this invitation any more. Ask it for a new one.",
    "authority": "Another study answers at this invitation's address. Ask {site} for a new one.",
    "job": "{site} cannot show its study yet. Try again later, or send it the details below.",
}
OTHER = "This invitation cannot be used. Send the details below to {site}."


def not_joined(code: Code, ticket: Ticket, *, kind: str, reason: str, site: str = "") -> RpcError:
    """Make the error for a failure of this `kind`. `site` is the inviting one, if it is known."""
    if kind in TEMPORARY and ticket.expires_at <= time.time():
        kind = "expired"
    text = (TEMPORARY | FINAL).get(kind, OTHER).format(site=site or SOME_SITE)
    addresses = " or ".join(address.removeprefix("wss://") for address in ticket.addresses)
    details = (
        f"gossipd needs an outgoing TCP connection to {addresses}, without TLS inspection.\n"
        f"The last attempt: {reason}"
    )
    return RpcError(code, text, field="ticket", details=details, is_temporary=kind in TEMPORARY)
