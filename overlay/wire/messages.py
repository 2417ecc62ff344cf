"""The messages between two peers, with their limits and their codecs.

Two websockets join two neighbours. The control link carries the messages of `CONTROL`. Each has at
most 64 KiB, so a heartbeat never waits behind a large message. The data link carries those of
`DATA`: *blobs*, such as models, in chunks that the receiver has asked for. `records` defines
records, fates and votes.
"""

from __future__ import annotations

import ipaddress
from typing import Annotated

from overlay.identity.ids import is_id
from overlay.wire.codec import Codec, Packed, Text, since
from overlay.wire.records import Fate, Record, Vote, check_word
from overlay.wire.revocation import Revocation

PROTOCOL_VERSION = 22
# The oldest version that this program can speak as well. A greeting tells both, and ignores fields
# that a later version has added at its end, so that peers of different releases can link. A link
# speaks the lower of both peers' versions (`Link.version`): see `codec.since` for new fields, and
# send no new kind of message on a link of an older version.
OLDEST_VERSION = 12
# Since this version, chunks follow their Offer without an Accept, and a Want may be sent ahead.
AT_ONCE_SINCE = 18
# Since this version, members tell relays from other members, and forward callers to issuers.
RELAYS_SINCE = 20
SUBPROTOCOL = "gossipd.1"
CONTROL_PATH = "/control"
DATA_PATH = "/data"
ENROL_PATH = "/enrol"
RELAY_PATH = "/relay"
MAX_CONTROL_BYTES = 64 * 1024
# Larger chunks are a little faster, and delay the end of a cancelled transfer.
CHUNK_BYTES = 512 * 1024
MAX_DATA_BYTES = CHUNK_BYTES + 4096
# Parts in which member tables are compared: 64 digests are 0.6 KB, and at 10,000 members one
# difference costs the 160 records of its part.
BUCKETS = 64
# The upper limit of the times in a candidacy.
MAX_SAID_S = 3600.0
# The name, in a data link's rate limits, of a message that belongs to no current transfer.
STRAY = "Stray"


class Candidacy(Packed, frozen=True):
    """Peers without a network exchange this to agree on a founder (`machine.founding`): the lowest
    id that they know among themselves, the time since its owner last sent it, and for how long no
    peer may found a network."""

    lowest: str
    age_s: float
    hold_s: float

    def __post_init__(self) -> None:
        if not is_id(self.lowest):
            raise ValueError("peer id of the wrong form")
        if not (0 <= self.age_s <= MAX_SAID_S and 0 <= self.hold_s <= MAX_SAID_S):
            raise ValueError("time out of range")


# Opening a control link.


class Hello(Packed, frozen=True, tag="hello", forbid_unknown_fields=False):
    """The dialling side's first message. `network` is '' for a peer that has none yet, which then
    says its `candidacy`; `instance` changes with every start of a process; `link_id` names this
    pair of websockets; `relays`: this peer passes on connections between other members. The peer
    speaks the protocol versions from `oldest` to `version`, only the latter if `oldest` is 0."""

    version: int
    network: str
    record: Record
    instance: bytes
    link_id: bytes
    digest: int
    candidacy: Candidacy | None
    relays: Annotated[bool, since(12)] = False
    oldest: Annotated[int, since(12)] = 0

    def __post_init__(self) -> None:
        _check_greeting(self.network, self.instance, self.digest)
        if len(self.link_id) != 16:
            raise ValueError("link id of the wrong form")


class Welcome(Packed, frozen=True, tag="welcome", forbid_unknown_fields=False):
    """The accepting side's answer; `network` is the network that the dialler now belongs to,
    `version` the newest that the author speaks."""

    network: str
    record: Record
    instance: bytes
    digest: int
    relays: bool = False
    version: int = PROTOCOL_VERSION

    def __post_init__(self) -> None:
        _check_greeting(self.network, self.instance, self.digest)
        if not self.network:
            raise ValueError("a network id is required")


class Refuse(Packed, frozen=True, tag="refuse", forbid_unknown_fields=False):
    """The link is refused. `kind` is stable (network, version, duplicate, self, homeless, busy,
    expired, revoked). A peer without a network adds its `candidacy`. A revoked peer gets its
    `revocation`."""

    kind: Text
    reason: Text
    candidacy: Candidacy | None = None
    revocation: Revocation | None = None


# On a control link.


class Heartbeat(Packed, frozen=True, tag="hb"):
    """The sender is alive, and its member table has this digest."""

    digest: int

    def __post_init__(self) -> None:
        _check_digest(self.digest)


class Accusation(Packed, frozen=True):
    """`observer` found `subject` silent, or (`refused`) its port refusing connections."""

    subject: str
    incarnation: int
    observer: str
    refused: bool
    signature: bytes = b""

    def __post_init__(self) -> None:
        if not is_id(self.subject):
            raise ValueError("peer id of the wrong form")
        check_word(self.observer, self.incarnation, self.signature)

    @property
    def vote(self) -> Vote:
        """The accusation without its subject, for a `Fate`, which names the subject."""
        return Vote(self.observer, self.incarnation, self.refused, self.signature)


class News(Packed, frozen=True, tag="news"):
    """Changes that are new to the sender. A receiver to which they are new passes them on. Records
    are applied before fates."""

    records: tuple[Record, ...]
    fates: tuple[Fate, ...]
    accusations: tuple[Accusation, ...]


class SyncRequest(Packed, frozen=True, tag="sync?"):
    """The digests of the parts of the sender's table. The receiver answers with its entries in the
    parts that differ."""

    digests: tuple[int, ...]

    def __post_init__(self) -> None:
        if len(self.digests) != BUCKETS:
            raise ValueError(f"a table has {BUCKETS} parts")
        for digest in self.digests:
            _check_digest(digest)


class SyncPage(Packed, frozen=True, tag="sync"):
    """The sender's entries in the parts of the table that differ. They may be old, so the receiver
    first treats a death in them as a suspicion."""

    records: tuple[Record, ...]
    fates: tuple[Fate, ...]


class Revoked(Packed, frozen=True, tag="revoked"):
    """These members are excluded permanently."""

    revocations: tuple[Revocation, ...]


class Clock(Packed, frozen=True, tag="clock"):
    """The sender's clock shows this Unix time, in whole seconds."""

    unix_s: int

    def __post_init__(self) -> None:
        if not 0 <= self.unix_s < 2**40:
            raise ValueError("time out of range")


class Ring(Packed, frozen=True, tag="ring"):
    """A member calls you through me: connect to me at RELAY_PATH and say this token. `punched`: you
    will dial each other."""

    token: bytes
    punched: bool = False

    def __post_init__(self) -> None:
        _check_token(self.token)


class Note(Packed, frozen=True, tag="note"):
    """An opaque message between the programs above two overlays."""

    body: bytes


# On a data link.


class DataHello(Packed, frozen=True, tag="hello"):
    """Binds this websocket to the control link that carries the same id."""

    link_id: bytes

    def __post_init__(self) -> None:
        if len(self.link_id) != 16:
            raise ValueError("link id of the wrong form")


class DataWelcome(Packed, frozen=True, tag="welcome"):
    """The data link is ready."""


class Want(Packed, frozen=True, tag="want"):
    """Send me `stream` (of the job `scope`) at `version`; −1 is the newest.

    `at_once`: send the chunks without waiting for an Accept; from `offset` on if the blob has this
    `digest`. `ahead`: if the version does not exist yet, answer when it does.
    """

    request: int
    scope: Text
    stream: Text
    version: int
    at_once: Annotated[bool, since(AT_ONCE_SINCE)] = False
    ahead: Annotated[bool, since(AT_ONCE_SINCE)] = False
    digest: Annotated[bytes, since(AT_ONCE_SINCE)] = b""
    offset: Annotated[int, since(AT_ONCE_SINCE)] = 0

    def __post_init__(self) -> None:
        if len(self.digest) not in (0, 16):
            raise ValueError("digest of the wrong form")
        if not 0 <= self.offset < 2**40:
            raise ValueError("offset out of range")


class Offer(Packed, frozen=True, tag="offer"):
    """Describes a requested blob. The receiver compares it with its own layout before it allocates
    memory.

    `layout` is the layout digest, `weight` what the sender was trained on (samples). `digest` names
    the blob, so that an interrupted transfer of it can go on: the BLAKE2b-128 of the whole blob, or
    a random number on a connection that checks the data itself (TLS).
    """

    request: int
    version: int
    layout: Text
    size_bytes: int
    weight: int
    digest: bytes

    def __post_init__(self) -> None:
        if not 0 <= self.size_bytes < 2**40 or not 0 <= self.weight < 2**53:
            raise ValueError("number out of range")
        if not 0 <= self.version < 2**53:
            raise ValueError("version out of range")
        if len(self.digest) != 16:
            raise ValueError("digest of the wrong form")


class Decline(Packed, frozen=True, tag="decline"):
    """The sender cannot provide the requested blob, for this reason."""

    request: int
    reason: Text


class Accept(Packed, frozen=True, tag="accept"):
    """Go on: send the offered blob's chunks from `offset` on, which begins a chunk."""

    request: int
    offset: int = 0

    def __post_init__(self) -> None:
        if not 0 <= self.offset < 2**40 or self.offset % CHUNK_BYTES:
            raise ValueError("no chunk begins there")


class Chunk(Packed, frozen=True, tag="chunk"):
    """Bytes of a blob at `offset`, with their CRC-32 (zlib)."""

    request: int
    offset: int
    crc32: int
    data: bytes


class Again(Packed, frozen=True, tag="again"):
    """The chunk at `offset` came damaged: send it once more."""

    request: int
    offset: int


class Finish(Packed, frozen=True, tag="finish"):
    """No more of this request: it is complete, or no longer wanted."""

    request: int


# At a relay.


class Call(Packed, frozen=True, tag="call"):
    """Join this connection with one to `target`; or (`punched`) let us dial each other."""

    target: str
    punched: bool = False

    def __post_init__(self) -> None:
        if not is_id(self.target):
            raise ValueError("peer id of the wrong form")


class Pick(Packed, frozen=True, tag="pick"):
    """Join this connection with that of the caller who was announced by this token."""

    token: bytes

    def __post_init__(self) -> None:
        _check_token(self.token)


class Joined(Packed, frozen=True, tag="joined"):
    """What follows goes to the called peer and comes from it."""


class Meet(Packed, frozen=True, tag="meet"):
    """Dial the other peer now at this IP address and port, from the port of this connection; it
    does the same. Without a host, you are both behind one router: dial its own addresses."""

    host: Text
    port: int

    def __post_init__(self) -> None:
        if self.host:
            ipaddress.ip_address(self.host)  # raises ValueError
        if not 0 <= self.port < 2**16:
            raise ValueError("port out of range")


class Busy(Packed, frozen=True, tag="busy"):
    """The relay does not connect the caller, for this reason."""

    reason: Text


LinkMessage = Heartbeat | News | SyncRequest | SyncPage | Revoked
ControlMessage = Hello | Welcome | Refuse | LinkMessage | Clock | Ring | Note
DataMessage = Want | Offer | Decline | Accept | Chunk | Again | Finish

CONTROL = Codec(ControlMessage, max_bytes=MAX_CONTROL_BYTES)
RELAY = Codec(Call | Pick | Joined | Meet | Busy, max_bytes=1024)
DATA = Codec(DataHello | DataWelcome | DataMessage, max_bytes=MAX_DATA_BYTES)


def _check_greeting(network: str, instance: bytes, digest: int) -> None:
    if network and not is_id(network):
        raise ValueError("network id of the wrong form")
    if len(instance) != 16:
        raise ValueError("instance of the wrong form")
    _check_digest(digest)


def _check_token(token: bytes) -> None:
    if len(token) != 16:
        raise ValueError("token of the wrong form")


def _check_digest(digest: int) -> None:
    if not 0 <= digest < 2**64:
        raise ValueError("digest out of range")
