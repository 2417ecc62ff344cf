"""All fuzz targets: the code that decodes, verifies or answers messages from other peers.

`contract` defines the interface. `world` provides a network with valid, signed messages.
"""

from __future__ import annotations

import json
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, cast

import trio
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from daemon.job.state.messages import NOTES
from overlay.enrolment.messages import ENROL, Apply, Ask, Authority, Denied, JobChunk, Shown
from overlay.enrolment.preview import Preview, receive_preview
from overlay.enrolment.protocol import serve_enrolment
from overlay.identity.certificates import Chain, check_chain
from overlay.membership.signatures import Forged
from overlay.membership.verification import believed
from overlay.transport.websocket import ConnectionLost, PeerStream, WebSocket
from overlay.wire.codec import Codec, WireError
from overlay.wire.messages import (
    CONTROL,
    DATA,
    Again,
    Chunk,
    DataHello,
    DataWelcome,
    Decline,
    Finish,
    Hello,
    Note,
    Offer,
    Refuse,
    Want,
    Welcome,
)
from overlay.wire.revocation import Revocation
from tests.fuzz.contract import Broken, Target
from tests.fuzz.control_api import REQUESTS, SCOPES, answering, serving
from tests.fuzz.world import World, words_in


def targets(seed: int = 1) -> tuple[Target, ...]:
    """All targets. The same seed gives the same targets, except for the times in certificates."""
    world = World(seed)
    control = tuple(CONTROL.encode(message) for message in world.control_messages())
    words = tuple(CONTROL.encode(message) for message in world.words())
    data = tuple(DATA.encode(message) for message in DATA_MESSAGES)
    enrol = tuple(ENROL.encode(message) for message in world.enrol_messages())
    notes = tuple(NOTES.encode(note) for note in world.notes())
    return (
        Target("control", _decoding(CONTROL), control, "msgpack"),
        Target("data", _decoding(DATA), data, "msgpack"),
        Target("enrol", _decoding(ENROL), enrol, "msgpack"),
        Target("notes", _decoding(NOTES), notes, "msgpack"),
        Target("enrolment", partial(enrolling, world), enrol, "msgpack"),
        Target("preview", previewing, enrol, "msgpack"),
        Target("credence", partial(believing, world), words, "msgpack"),
        Target("rpc", answering, tuple(json.dumps(r).encode() for r in REQUESTS), "json"),
        Target("http", serving(), tuple(json.dumps(s).encode() for s in SCOPES), "json"),
    )


# Codecs.


def _decoding(codec: Codec) -> Callable[[bytes], Awaitable[None]]:
    async def check(data: bytes) -> None:
        try:
            message = codec.decode(data)
        except WireError:
            return
        again = codec.encode(message)
        if codec.decode(again) != message or codec.encode(codec.decode(again)) != again:
            raise Broken(f"does not read back what it writes: {message!r}")

    return check


DATA_MESSAGES: tuple[Any, ...] = (
    DataHello(bytes(16)), DataWelcome(), Want(1, "3-1f", "round", -1), Decline(1, "no"),
    Offer(1, 5, "layout", 2600, 100, bytes(16)), Chunk(1, 0, 7, bytes(50)), Again(1, 0),
    Finish(1),
)  # fmt: skip


# Verification.


async def believing(world: World, data: bytes) -> None:
    """Only statements that a member really signed may be accepted."""
    try:
        message = CONTROL.decode(data)
    except WireError:
        return
    if isinstance(message, (Hello, Welcome, Refuse, Note)):
        return
    try:
        result = believed(message, world.judge, world.table)
    except Forged:
        return
    for word in words_in(result):
        if word not in world.said:
            raise Broken(f"accepted a statement that was never signed: {word!r}")


# Enrolment.


async def enrolling(world: World, data: bytes) -> None:
    """Send one message to a member that serves enrolment, without and with a certificate."""
    enrolled = world.people[2].record
    for line in (
        PeerStream(_NoStream()),
        PeerStream(_NoStream(), enrolled.peer_id, enrolled.chain[0]),
    ):
        socket = _Pipe(data)
        try:
            await serve_enrolment(cast("WebSocket", socket), _FakeOffice(world), line)
        except (WireError, ConnectionLost):
            continue
        answers = [ENROL.decode(sent) for sent in socket.sent]
        asked = ENROL.decode(data)
        is_holder = isinstance(asked, Ask) and asked.secret == bytes(16)
        if not isinstance(answers[0], Authority) or len(answers) != (4 if is_holder else 2):
            raise Broken(f"answered out of turn: {answers!r}")


async def previewing(data: bytes) -> None:
    """A member sends one message to a ticket's holder, before or after a true one."""
    shown, part = ENROL.encode(Shown(2, ())), ENROL.encode(JobChunk(b"{}"))
    for messages in ((data, part), (shown, data)):
        try:
            preview = await receive_preview(cast("WebSocket", _Pipe(*messages)))
        except (WireError, ConnectionLost, Denied):
            continue
        if len(preview.job) != 2:
            raise Broken(f"took a job of another size than announced: {preview!r}")


class _Pipe:
    """One end of a websocket on which the other side has sent these messages."""

    def __init__(self, *messages: bytes) -> None:
        self._messages = list(messages)
        self.sent: list[bytes] = []

    async def send(self, data: bytes) -> None:
        self.sent.append(data)

    async def receive(self) -> bytes:
        if not self._messages:
            raise ConnectionLost("closed", orderly=True)
        return self._messages.pop(0)

    async def close(self, reason: str) -> None:
        """Nothing more comes."""


class _FakeOffice:
    """Accepts everybody who knows the secret."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.authority = world.authority

    async def admit(self, secret: bytes, key: Ed25519PublicKey) -> Chain:
        if secret != bytes(16):
            raise Denied("unknown", "the ticket is not known")
        return self._world.newcomer.record.chain

    async def show_job(self, asked: Ask, accept: Any, *, passes_on: bool) -> Preview:
        if asked.secret != bytes(16):
            raise Denied("unknown", "the ticket is not known")
        await accept()
        return Preview(b"{}")

    async def ask_issuers(self, application: Apply) -> Chain:
        raise Denied("unknown", "no issuer knows the ticket")

    async def renew(
        self, chain: Chain, key: Ed25519PublicKey, revocation: Revocation | None
    ) -> Chain:
        member = check_chain(chain, self.authority, time.time())
        if member.peer_id != self._world.people[2].record.peer_id:
            raise Broken("renewed the certificate of another member")
        return self._world.people[2].record.chain


class _NoStream(trio.abc.Stream):
    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        raise Broken("wrote past the websocket")

    async def wait_send_all_might_not_block(self) -> None:
        raise Broken("wrote past the websocket")

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        raise Broken("read past the websocket")

    async def aclose(self) -> None:
        """Nothing to close."""
