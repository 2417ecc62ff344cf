"""The public API with which other Trio programs use the overlay, without a daemon or PyTorch.

A program sees the network's members, sends notes (small messages) to its neighbours, and publishes
blobs (large data) that its neighbours fetch.

This module is the overlay's only documented import (`examples/overlay`), so that the other modules
can change. Its links are not encrypted: every program that reaches the port can join, and can read
the traffic.
"""

from __future__ import annotations

import logging
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import trio

from overlay.identity.ids import new_id, short
from overlay.runtime import JoinFailed, Overlay, open_overlay
from overlay.timing import PROFILES
from overlay.transfer.data_link import Blob, FetchFailed
from overlay.transport.websocket import Tcp
from overlay.wire.entries import MemberEntry
from overlay.wire.messages import MAX_CONTROL_BYTES, Offer, Want

__all__ = ["Event", "Peer", "open_peer"]

log = logging.getLogger("gossipd.overlay")

# While this many events are unread, further events are dropped with a warning.
MAX_EVENTS = 1024
MAX_NOTE_BYTES = MAX_CONTROL_BYTES - 1024  # leaves room for the message around it
MAX_KEY_BYTES = 1024  # the limit of a text in the overlay's messages (`overlay.wire.codec.Text`)


@dataclass(frozen=True, slots=True)
class Event:
    """Something that has happened in the network.

    - `kind`: "note", or the name of one of the daemon's events `member.*` and `link.*`;
    - `peer`, `name`: the id and name of the member that the event is about, or that sent the note;
    - `body`: the note's bytes; empty for other events.
    """

    kind: str
    peer: str
    name: str
    body: bytes = b""


class Peer:
    """One member of an overlay; made by `open_peer`."""

    def __init__(self, host: _Host) -> None:
        self._host = host
        self._overlay = host.overlay

    @property
    def id(self) -> str:
        """This peer's id, which is new at each start."""
        return self._overlay.my_id

    @property
    def address(self) -> str:
        """Where others can join this peer."""
        return self._overlay.members.me.addresses[0]

    @property
    def members(self) -> dict[str, str]:
        """The names of all live members by their ids, this peer included."""
        return {entry.peer_id: entry.name for entry in self._overlay.members.live()}

    @property
    def neighbours(self) -> set[str]:
        """The ids of the members that have a link to this peer now."""
        return set(self._overlay.links)

    async def next_event(self) -> Event:
        """Wait for the oldest unread event, and return it."""
        return await self._host.events.receive()

    def send(self, neighbour: str, body: bytes) -> None:
        """Queue a note, which is lost if the link ends first. Raises ConnectionError without a
        link, and ValueError above MAX_NOTE_BYTES."""
        if not isinstance(body, bytes):
            raise TypeError(f"a note is bytes, not {type(body).__name__}")
        if len(body) > MAX_NOTE_BYTES:
            raise ValueError(f"a note has at most {MAX_NOTE_BYTES} bytes; publish a blob instead")
        if neighbour not in self._overlay.links:
            raise ConnectionError(f"no link to {short(neighbour)}; give an id from `neighbours`")
        self._overlay.send_note(neighbour, body)

    def publish(self, key: str, data: bytes | None) -> None:
        """Let neighbours fetch `data` under a key. It replaces earlier data with that key, and None
        removes the key.
        """
        _check_key(key)
        if data is None:
            self._host.blobs.pop(key, None)
        elif isinstance(data, bytes):
            self._host.blobs[key] = Blob(version=0, layout="", weight=0, data=data)
        else:
            raise TypeError(f"a blob is bytes, not {type(data).__name__}")

    async def fetch(self, neighbour: str, key: str, *, max_bytes: int = 2**30) -> bytes:
        """Return what a neighbour has published under a key. Raises ConnectionError."""

        def check_size(offer: Offer) -> None:
            if offer.size_bytes > max_bytes:
                raise FetchFailed(f"its {offer.size_bytes} bytes are more than max_bytes")

        _check_key(key)
        # The overlay identifies a request by its scope and key, and a second request with the same
        # pair cancels the first. So each request gets its own scope.
        scope = new_id()
        try:
            _, data = await self._overlay.fetch(neighbour, scope, key, version=0, check=check_size)
        except FetchFailed as error:
            raise ConnectionError(f"no {key!r} from {short(neighbour)}: {error}") from None
        return bytes(data)


@asynccontextmanager
async def open_peer(
    name: str, *, join: str = "", listen: str = "127.0.0.1:0"
) -> AsyncIterator[Peer]:
    """Found a network, or `join` the one at a member's address, and leave it when the block ends.

    `listen` is the `host:port` at which the other members dial this one. Raises ConnectionError if
    it cannot join, and OSError if it cannot listen.
    """
    # Register as a training peer (`learner`). Such a peer opens the connections for large data at
    # once, so both ends of a link can fetch.
    entry = MemberEntry(new_id(), name, (), incarnation=1, learner=True, part=-1)
    async with open_overlay(
        entry,
        _Host,
        network_id="" if join else new_id(),
        listen=listen,
        advertise=(),
        network=Tcp(),
        profile=PROFILES["lan"],
        rng=random.Random(),
    ) as host:
        if join:
            try:
                await host.overlay.join(join)
            except JoinFailed as error:
                raise ConnectionError(f"cannot join {join}: {error}") from None
        yield Peer(host)
        await host.overlay.leave()


def _check_key(key: str) -> None:
    if not isinstance(key, str):
        raise TypeError(f"a key is a str, not {type(key).__name__}")
    if len(key.encode()) > MAX_KEY_BYTES:
        raise ValueError(f"a key has at most {MAX_KEY_BYTES} bytes")


class _Host:
    """Implements `runtime.Host` and its `Listener`: queues events and serves blobs."""

    registrar = None

    def __init__(self, overlay: Overlay) -> None:
        self.overlay = overlay
        self.listener = self
        self.blobs: dict[str, Blob] = {}
        self._new_events, self.events = trio.open_memory_channel[Event](MAX_EVENTS)

    def report(self, kind: str, data: dict[str, Any]) -> None:
        if kind.startswith(("member.", "link.")):
            self._add(kind, data["peer"])

    def note(self, peer: str, body: bytes) -> None:
        self._add("note", peer, body)

    def linked(self, peer: str) -> None:
        """No-op: `report` gets `link.up`."""

    def may_change_network(self) -> bool:
        return False

    def network_adopted(self, network_id: str) -> None:
        """No-op: this peer stores nothing."""

    async def provide(self, peer: str, want: Want) -> Blob:
        if want.stream not in self.blobs:
            raise FetchFailed("nothing is published under this key")
        return self.blobs[want.stream]

    def _add(self, kind: str, peer: str, body: bytes = b"") -> None:
        entry = self.overlay.members.get(peer)
        try:
            self._new_events.send_nowait(Event(kind, peer, entry.name if entry else "", body))
        except trio.WouldBlock:
            log.warning("%d events are unread, so a %s is dropped", MAX_EVENTS, kind)
