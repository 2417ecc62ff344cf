"""Defines the messages between two peers, with their size limits and their codecs.

A control link carries the messages of `CONTROL`. Each has at most 64 KiB, so a heartbeat never
waits behind a large message. A data link carries the messages of `DATA`, which transfer blobs in
chunks. The messages of `RELAY` are between a peer and a relay.

The fields `record` and `records` hold member entries. A `Text` is a string of limited length.
"""

from __future__ import annotations

import ipaddress

from overlay.identity.ids import is_id
from overlay.wire.codec import Codec, Packed, Text
from overlay.wire.entries import Fate, MemberEntry, Vote, check_word
from overlay.wire.revocation import Revocation

PROTOCOL_VERSION = 27
# The oldest protocol version that this program can still speak. A link speaks the lower of both
# peers' versions (`Link.version`). Hello, Welcome and Refuse are sent before that is known, so they
# ignore fields that a later version has added. When you change the protocol, mark new fields with
# `codec.since`, and send no new kind of message on a link of an older version.
OLDEST_VERSION = 26
OLDEST_RELEASE = "0.9.0"  # the first release that speaks OLDEST_VERSION
SUBPROTOCOL = "gossipd.1"
CONTROL_PATH = "/control"
DATA_PATH = "/data"
ENROL_PATH = "/enrol"
RELAY_PATH = "/relay"
MAX_CONTROL_BYTES = 64 * 1024
# Larger chunks are a little faster, and delay the end of a cancelled transfer.
CHUNK_BYTES = 512 * 1024
MAX_DATA_BYTES = CHUNK_BYTES + 4096
# To compare two member tables, their members are divided by id into this many *buckets*, each with
# a digest (0.6 KB together). At 10,000 members, one difference sends the 160 entries of its bucket.
BUCKETS = 64
# The upper limit of `age_s` and `hold_s` in a `Candidacy`.
MAX_SAID_S = 3600.0
# The rate limits count a data link's message under this name if its transfer is over or unknown.
STRAY = "Stray"


class Candidacy(Packed, frozen=True):
    """What peers without a network (*homeless* peers) exchange to agree on a founder. The lowest id
    wins (`overlay.machine.founding`).
    """

    # The lowest peer id that the sender knows among these peers.
    lowest: str
    # Seconds since the peer with that id last announced it.
    age_s: float
    # How many more seconds all must wait, because a silent address may belong to a network.
    hold_s: float

    def __post_init__(self) -> None:
        if not is_id(self.lowest):
            raise ValueError("peer id of the wrong form")
        if not (0 <= self.age_s <= MAX_SAID_S and 0 <= self.hold_s <= MAX_SAID_S):
            raise ValueError("time out of range")


# Opening a control link.


class Hello(Packed, frozen=True, tag="hello", forbid_unknown_fields=False):
    """The dialling side's first message."""

    # The newest protocol version that the sender speaks.
    version: int
    # The network's id; '' for a peer that has no network yet.
    network: str
    record: MemberEntry
    # Random bytes that change with every start of the sender's process.
    instance: bytes
    # Identifies this control link, so that its data link can name it in a DataHello.
    link_id: bytes
    # The digest of the sender's member table.
    digest: int
    # None unless the sender has no network yet.
    candidacy: Candidacy | None
    # Whether it relays for other members.
    relays: bool = False
    # The oldest protocol version that the sender speaks; 0 if it speaks only `version`.
    oldest: int = 0

    def __post_init__(self) -> None:
        _check_greeting(self.network, self.instance, self.digest)
        if len(self.link_id) != 16:
            raise ValueError("link id of the wrong form")


class Welcome(Packed, frozen=True, tag="welcome", forbid_unknown_fields=False):
    """The accepting side's answer to a Hello. The fields mean the same as there, but `network` is
    never empty: the dialling peer now belongs to it.
    """

    network: str
    record: MemberEntry
    instance: bytes
    digest: int
    relays: bool = False
    version: int = PROTOCOL_VERSION

    def __post_init__(self) -> None:
        _check_greeting(self.network, self.instance, self.digest)
        if not self.network:
            raise ValueError("a network id is required")


class Refuse(Packed, frozen=True, tag="refuse", forbid_unknown_fields=False):
    """The accepting side refuses the link.

    `kind` is a fixed word for programs: network, version, duplicate, self, homeless, busy, expired
    or revoked. `reason` is a text for people. A homeless sender adds its `candidacy`. A revoked
    dialler gets its `revocation`.
    """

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
    """The member `observer` reports that the member `subject` seems to have failed.

    With `refused`, the subject's port refuses connections. Otherwise the subject is silent.
    """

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
    """The receiver applies the entries before the fates, and passes on what is new to it."""

    records: tuple[MemberEntry, ...]
    fates: tuple[Fate, ...]
    accusations: tuple[Accusation, ...]


class SyncRequest(Packed, frozen=True, tag="sync?"):
    """The digests of the buckets of the sender's table. The receiver answers with its entries in
    the buckets that differ."""

    digests: tuple[int, ...]

    def __post_init__(self) -> None:
        if len(self.digests) != BUCKETS:
            raise ValueError(f"a table has {BUCKETS} parts")
        for digest in self.digests:
            _check_digest(digest)


class SyncPage(Packed, frozen=True, tag="sync"):
    """A part of the answer to a SyncRequest. Its fates may be old, so the receiver does not simply
    copy a death, but weighs its votes."""

    records: tuple[MemberEntry, ...]
    fates: tuple[Fate, ...]


class Revoked(Packed, frozen=True, tag="revoked"):
    """These members are excluded permanently."""

    revocations: tuple[Revocation, ...]


class Clock(Packed, frozen=True, tag="clock"):
    """The sender's current time, with which the receiver compares its clock."""

    unix_s: int

    def __post_init__(self) -> None:
        if not 0 <= self.unix_s < 2**40:
            raise ValueError("time out of range")


class Ring(Packed, frozen=True, tag="ring"):
    """A relay tells a member that another member has sent a Call for it, as a telephone rings.

    The member should connect to the relay at RELAY_PATH and send this token in a Pick. With
    `punched`, the two members will then dial each other (hole punching) instead of talking through
    the relay.
    """

    token: bytes
    punched: bool = False

    def __post_init__(self) -> None:
        _check_token(self.token)


class Note(Packed, frozen=True, tag="note"):
    """A message between the layers above the overlay at two neighbours."""

    body: bytes


# On a data link. Here, the *sender* is the peer that has the blob, and the *receiver* wants it.
# A transfer is: Want, then Offer or Decline, the Chunks, and perhaps Finish.


class DataHello(Packed, frozen=True, tag="hello"):
    """Binds this websocket to the control link that carries the same id."""

    link_id: bytes

    def __post_init__(self) -> None:
        if len(self.link_id) != 16:
            raise ValueError("link id of the wrong form")


class DataWelcome(Packed, frozen=True, tag="welcome"):
    """The data link is ready."""


class Want(Packed, frozen=True, tag="want"):
    """Requests a blob: the one with this `version` in the `stream` of the job `scope`. Version −1
    means the newest. `request` is a number that all messages of this transfer repeat.

    The sender starts at `offset` if the blob has this `digest`, which resumes an interrupted
    transfer. With `ahead`, a version that does not exist yet is sent as soon as it exists.
    """

    request: int
    scope: Text
    stream: Text
    version: int
    at_once: bool = True  # not read; it holds its place in the array
    ahead: bool = False
    digest: bytes = b""
    offset: int = 0

    def __post_init__(self) -> None:
        if len(self.digest) not in (0, 16):
            raise ValueError("digest of the wrong form")
        if not 0 <= self.offset < 2**40:
            raise ValueError("offset out of range")


class Offer(Packed, frozen=True, tag="offer"):
    """Describes a requested blob. The receiver compares it with its own layout before it allocates
    memory.

    `weight` is the sender's number of training records. `digest` identifies the blob, so that an
    interrupted transfer can be resumed. It is the blob's BLAKE2b-128. TLS checks the data itself,
    so with TLS it is only a random number.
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
    """The sender does not provide the requested blob, or the rest of it, for this reason."""

    request: int
    reason: Text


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
    """The receiver ends a transfer: it is complete, or no longer wanted."""

    request: int


# Between a peer and a relay. The caller sends a Call, the relay sends a Ring to the target, and the
# target answers with a Pick. The relay then sends Joined or Meet, or it refuses with Busy.


class Call(Packed, frozen=True, tag="call"):
    """Asks the relay to join this connection with a connection to the member `target`. With
    `punched`, it asks the relay only to help the two members dial each other.
    """

    target: str
    punched: bool = False

    def __post_init__(self) -> None:
        if not is_id(self.target):
            raise ValueError("peer id of the wrong form")


class Pick(Packed, frozen=True, tag="pick"):
    """Asks the relay to join this connection with the caller's."""

    token: bytes

    def __post_init__(self) -> None:
        _check_token(self.token)


class Joined(Packed, frozen=True, tag="joined"):
    """The relay has joined the two connections: all further bytes go to the other peer and come
    from it.
    """


class Meet(Packed, frozen=True, tag="meet"):
    """The relay tells a peer to dial the other peer now at this IP address and port, from the port
    of this connection. The other peer does the same. An empty host means that both are behind the
    same router; the peer then dials the addresses in the other's member entry.
    """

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


# The messages about membership, which the overlay's machine handles.
LinkMessage = Heartbeat | News | SyncRequest | SyncPage | Revoked
ControlMessage = Hello | Welcome | Refuse | LinkMessage | Clock | Ring | Note
DataMessage = Want | Offer | Decline | Chunk | Again | Finish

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
