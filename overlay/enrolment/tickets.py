"""Tickets: one line of text with which a new peer can join a network.

A ticket contains the network's id (the fingerprint of its authority), the addresses of its issuer,
a secret that only the issuer accepts, and an expiry time. Anyone who has the ticket can join, so it
must be handled like a password. A four-byte checksum detects copying errors.

The text is PREFIX and, in URL-safe Base64 without padding, the msgpack array followed by the first
four bytes of SHA-256("gossipd ticket" + array). A ticket that names a relay has `true` as a further
element. Releases before protocol version 20 cannot read it: they would send the relay its secret.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import re
from typing import Annotated, Any

from overlay.addresses import MAX_ADDRESSES
from overlay.identity.ids import is_id
from overlay.wire.codec import Codec, Packed, WireError, since
from overlay.wire.messages import RELAYS_SINCE

PREFIX = "gossipd-ticket-"
SECRET_BYTES = 16
MAX_TICKET = 4096
_CHECK_BYTES = 4
_ENCODED = re.compile(rf"[\w-]{{1,{(MAX_TICKET + 8) * 4 // 3}}}", re.ASCII)
_QUOTED = re.compile(r"^[>\s]+|=$", re.MULTILINE)  # "> " in an answer, "=" of quoted-printable
_BETWEEN = re.compile("[\\s\u00ad\u200b-\u200d\ufeff]+")


class Ticket(Packed, frozen=True, tag="1"):
    """`network` is the authority's id, `expires_at` Unix seconds; `repr` hides the secret."""

    network: str
    addresses: tuple[str, ...]
    secret: bytes
    expires_at: int
    names_relay: Annotated[bool, since(RELAYS_SINCE)] = False

    def __post_init__(self) -> None:
        if not is_id(self.network) or len(self.secret) != SECRET_BYTES:
            raise ValueError("the network id or the secret has a wrong format")
        if not 1 <= len(self.addresses) <= MAX_ADDRESSES:
            raise ValueError(f"a ticket has 1 to {MAX_ADDRESSES} addresses")
        if not 0 <= self.expires_at < 2**53:
            raise ValueError("the expiry time is out of range")

    def __repr__(self) -> str:
        return f"Ticket({self.network!r}, {self.addresses!r}, …, {self.expires_at})"


_CODEC = Codec(Ticket, max_bytes=MAX_TICKET)


def is_ticket(text: str) -> bool:
    """Whether a text has a ticket in it; it may be damaged."""
    return PREFIX in _joined(text)


def write_ticket(ticket: Ticket) -> str:
    """The ticket as text without spaces."""
    version = RELAYS_SINCE if ticket.names_relay else RELAYS_SINCE - 1
    return to_text(PREFIX, _CODEC.encode(ticket, version))


def to_text(prefix: str, data: bytes) -> str:
    """Write an encoded message as one word with a checksum."""
    return prefix + base64.urlsafe_b64encode(data + _check(data)).decode().rstrip("=")


def read_ticket(text: str) -> Ticket:
    """The ticket in a text, which may be a whole mail that wraps its lines. Raises ValueError; the
    message never quotes the text, which has a secret."""
    ticket: Ticket | None = from_text(PREFIX, text, _CODEC)
    if ticket is None:
        raise ValueError("the ticket is damaged: copy all of it again, or ask for a new one")
    return ticket


def from_text(prefix: str, text: str, codec: Codec) -> Any:
    """Return the message that `to_text` has written somewhere in a text, or None."""
    match = _ENCODED.match(_joined(text).partition(prefix)[2])
    encoded = match[0] if match else ""
    # Without the spaces, the next words may follow the ticket: its checksum tells where it ends.
    for end in range(len(encoded), 0, -1):
        if end % 4 != 1 and (message := _decoded(encoded[:end], codec)) is not None:
            return message
    return None


def _joined(text: str) -> str:
    """Without line breaks, spaces and what mail programs put at the ends of lines."""
    return _BETWEEN.sub("", _QUOTED.sub("", text))


def _decoded(encoded: str, codec: Codec) -> Any:
    try:
        data = base64.b64decode(encoded + "=" * (-len(encoded) % 4), altchars=b"-_", validate=True)
        body = data[:-_CHECK_BYTES]
        check = data[-_CHECK_BYTES:]
        if check != _check(body):
            return None
        return codec.decode(body)
    except (binascii.Error, WireError, ValueError):
        return None


def _check(data: bytes) -> bytes:
    return hashlib.sha256(b"gossipd ticket" + data).digest()[:_CHECK_BYTES]
