"""Adds a relay to this peer's network, and lists the relays' addresses for tickets.

A new relay prints a one-time code with its address and a secret. With that code, an issuer *adopts*
the relay: it gives the relay a certificate.
"""

from __future__ import annotations

from itertools import zip_longest

import trio
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from daemon.identity.credentials import Credentials
from gossipd.messages import Message, Remedy
from overlay.enrolment.dialling import LIMIT_S
from overlay.enrolment.messages import Denied, Unreachable
from overlay.links.adoption import USED, Adopt, RelayCode, adopt
from overlay.membership.table import Membership
from overlay.runtime import JoinFailed, Overlay
from overlay.transport.websocket import Tcp

# The pause between two dials. A relay closes its port for a moment after it was adopted.
RETRY_S = 0.2


class NotAdded(Exception):
    """The relay has not become a member; the message says why and what to do."""


def relay_addresses(table: Membership) -> list[str]:
    """Return the addresses of the relays that were not removed, including relays that are offline.

    The first addresses of all relays come first, then their second addresses, and so on, because a
    ticket has room for only a few.
    """
    entries = [table.get(peer) for peer in sorted(table.relays) if peer not in table.revocations]
    addresses_by_rank = zip_longest(*(entry.own_addresses for entry in entries if entry))
    return [address for rank in addresses_by_rank for address in rank if address]


async def add_relay(
    code: RelayCode, overlay: Overlay, *, credentials: Credentials, tcp: Tcp, profile: str
) -> None:
    """Certify the relay that has printed this code, and link to it. Raises NotAdded.

    If the connection was lost halfway, a second call completes the first.
    """
    if overlay.table.get(code.relay) is not None or code.relay in overlay.table.revocations:
        raise NotAdded(Message(USED, "a relay prints a new one when it is removed"))
    # If some network has adopted the relay before, `adopt` does not call `offer`. Only the dial
    # below then shows whether that network is this one.
    was_free = False

    def offer(key: Ed25519PublicKey) -> Adopt:
        nonlocal was_free
        was_free = True
        chain = credentials.certify(key, "member", is_relay=True)
        return Adopt(code.secret, credentials.authority, chain, profile)

    try:
        address = await adopt(tcp, code, offer)
    except Denied as error:
        raise NotAdded(Message(f"the relay refuses: {error}", "tell its operator")) from None
    except Unreachable as error:
        remedy = (
            "check that it runs and that its port is open. If it has another public address, start"
            " it with --advertise wss://HOST:PORT, and use the new code"
        )
        raise NotAdded(
            Message(
                f"the relay does not answer ({error})",
                Remedy(remedy, page="Send the details below to its operator."),
                page="The relay does not answer.",
            )
        ) from None

    reason = "no answer"
    with trio.move_on_after(LIMIT_S):
        while code.relay not in overlay.all_links:
            await trio.sleep(RETRY_S)
            try:
                await overlay.join(address)
            except JoinFailed as error:
                if not was_free:
                    remedy = "a relay serves one network: start another one"
                    raise NotAdded(Message(f"{USED} ({error})", remedy, page=USED)) from None
                reason = str(error)
        return
    raise NotAdded(
        Message(
            f"the relay is certified, but gives no link ({reason})",
            "try again",
            page="the connection to the relay was lost",
        )
    )
