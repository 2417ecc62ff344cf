"""Writes a ticket as one line of text, and finds it again in a text such as a mail.

Anyone who has the ticket can join, so it must be handled like a password. Only the issuer that made
it accepts its secret.

The text is PREFIX, followed by URL-safe Base64 without padding. The encoded bytes are a msgpack
array, and a checksum against copying errors: the first four bytes of
SHA-256("gossipd ticket" + array).

If the addresses include a relay, the array has `true` as a further element. That makes the ticket
unreadable for releases before 0.4.0, which would send the secret to the relay.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import re
from typing import Any

import msgpack
import msgspec

from overlay.addresses import MAX_ADDRESSES
from overlay.identity.ids import is_id
from overlay.wire.codec import Codec, Packed, WireError

PREFIX = "gossipd-ticket-"
SECRET_BYTES = 16
MAX_TICKET = 4096  # bytes of the msgpack array
_CHECK_BYTES = 4
# Base64 text, at most about as long as that of the largest ticket with its checksum.
_ENCODED = re.compile(rf"[\w-]{{1,{(MAX_TICKET + 8) * 4 // 3}}}", re.ASCII)
# What mail programs add: "> " before a quoted line, and "=" at a soft line break of
# quoted-printable.
_QUOTED = re.compile(r"^[>\s]+|=$", re.MULTILINE)
# White space, soft hyphens and zero-width characters.
_BETWEEN = re.compile("[\\s\u00ad\u200b-\u200d\ufeff]+")


class Ticket(Packed, frozen=True, tag="1"):
    """The contents of a ticket. `repr` hides the secret.

    - `network`: the network's id, which is the fingerprint of its authority;
    - `addresses`: where to dial the network;
    - `secret`: the bytes that the issuer checks;
    - `expires_at`: the end of the ticket's validity, in Unix seconds;
    - `names_relay`: whether one of the addresses belongs to a relay.
    """

    network: str
    addresses: tuple[str, ...]
    secret: bytes
    expires_at: int
    names_relay: bool = False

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
    return PREFIX in _without_breaks(text)


def write_ticket(ticket: Ticket) -> str:
    """The ticket as text without spaces."""
    fields = msgspec.to_builtins(ticket, builtin_types=[bytes])
    return to_text(PREFIX, msgpack.packb(fields if ticket.names_relay else fields[:-1]))


def to_text(prefix: str, data: bytes) -> str:
    """Write bytes in a ticket's format. Relays use it for their codes, with another `prefix`."""
    return prefix + base64.urlsafe_b64encode(data + _checksum(data)).decode().rstrip("=")


def read_ticket(text: str) -> Ticket:
    """Find and decode the ticket in a text, which may be a whole mail with wrapped lines. Raises
    ValueError. The error never quotes the text, because the text has a secret.
    """
    ticket: Ticket | None = from_text(PREFIX, text, _CODEC)
    if ticket is None:
        raise ValueError("the ticket is damaged: copy all of it again, or ask for a new one")
    return ticket


def from_text(prefix: str, text: str, codec: Codec) -> Any:
    """Return the message that `to_text` has written somewhere in a text, or None."""
    match = _ENCODED.match(_without_breaks(text).partition(prefix)[2])
    encoded = match[0] if match else ""
    # All spaces were removed, so the following words may stick to the ticket. Try each length until
    # the checksum fits. No Base64 text has a length of 1 modulo 4.
    for end in range(len(encoded), 0, -1):
        if end % 4 != 1 and (message := _decoded(encoded[:end], codec)) is not None:
            return message
    return None


def _without_breaks(text: str) -> str:
    return _BETWEEN.sub("", _QUOTED.sub("", text))


def _decoded(encoded: str, codec: Codec) -> Any:
    try:
        data = base64.b64decode(encoded + "=" * (-len(encoded) % 4), altchars=b"-_", validate=True)
        body = data[:-_CHECK_BYTES]
        check = data[-_CHECK_BYTES:]
        if check != _checksum(body):
            return None
        return codec.decode(body)
    except (binascii.Error, WireError, ValueError):
        return None


def _checksum(data: bytes) -> bytes:
    return hashlib.sha256(b"gossipd ticket" + data).digest()[:_CHECK_BYTES]
