"""Reads and writes frames on the private socket between the daemon and its learner.

A frame has four sections:
- a prefix with the lengths of the next three sections;
- the small parts of the payload, as raw bytes;
- the message (the *header*), in msgpack;
- the `Notes`, in msgpack, which say where in shared memory the large parts are (`loans`). So no
  byte of a model passes through the daemon's event loop.

The descriptors of the shared memory come with the prefix; on Windows, the notes have handles in
their place. The learner uses `Channel`. The daemon reads and writes the same frames with Trio.
"""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Sequence

import msgpack

from gossipd.system import channels
from learner.protocol.loans import IN_FRAME, MAX_DESCRIPTORS, Loans, Notes
from learner.protocol.messages import Message, decode, encode
from learner.protocol.shared_memory import Payload, close_all

PREFIX = struct.Struct("!QII")
MAX_HEADER_BYTES = 1 << 24  # a job with all its columns has up to 8 MB
MAX_PAYLOAD_BYTES = 1 << 36  # only detects a desynchronised stream: no model here has 64 GiB
THIS_PROCESS = 0  # in place of a process id, where both ends are in one process

Buffer = bytearray | memoryview  # writable
# A payload. If all its parts were small, they arrive joined in one buffer.
Received = Buffer | tuple[Buffer, ...]


class ChannelClosed(EOFError):
    """The other process closed the channel or ended."""


def as_parts(payload: Sequence[Payload]) -> list[memoryview]:
    """Return a view of the bytes of each part that is not empty."""
    return [memoryview(part).cast("B") for part in payload if len(part)]


def pack(
    message: Message, parts: Sequence[memoryview], loans: Loans, receiver: int = THIS_PROCESS
) -> tuple[bytes, list[int]]:
    """Return a frame for the process with the id `receiver`, and the descriptors to send with it.

    `loans` tracks the segments that this end has lent or borrowed. The caller closes the
    descriptors. Raises OSError without enough memory, ConnectionError if the receiver has ended.
    """
    header = encode(message)
    notes, in_frame, descriptors = loans.send(parts)  # `in_frame` has the small parts
    if descriptors:
        try:
            handles = channels.give_handles(descriptors, receiver or os.getpid())
        except OSError as error:
            close_all(descriptors)
            raise ConnectionError(f"cannot pass shared memory: {error}") from error
        notes = notes._replace(handles=handles)
    packed_notes = msgpack.packb(notes)
    prefix = PREFIX.pack(sum(map(len, in_frame)), len(header), len(packed_notes))
    return b"".join([prefix, *in_frame, header, packed_notes]), descriptors


def body_bytes(prefix: Payload) -> int:
    """How many bytes follow this prefix. Raises ValueError beyond the limits."""
    payload_bytes, header_bytes, notes_bytes = PREFIX.unpack(prefix)
    msgpack_bytes = header_bytes + notes_bytes
    if msgpack_bytes > MAX_HEADER_BYTES or payload_bytes > MAX_PAYLOAD_BYTES:
        raise ValueError(
            f"learner frame out of bounds: header {msgpack_bytes}, payload {payload_bytes}"
        )
    return int(payload_bytes + msgpack_bytes)


def unpack(
    prefix: Payload, body: bytearray, descriptors: Sequence[int], loans: Loans
) -> tuple[Message, Received]:
    """The inverse of `pack`. Raises ValueError for invalid data, OSError if memory cannot be
    mapped."""
    payload_bytes, header_bytes, _ = PREFIX.unpack(prefix)
    notes_start = payload_bytes + header_bytes
    message = decode(bytes(body[payload_bytes:notes_start]))
    try:
        notes = Notes(*msgpack.unpackb(body[notes_start:]))
        taken = channels.take_handles(notes.handles)  # descriptors; empty except on Windows
    except TypeError as error:
        raise ValueError(f"malformed notes on shared memory: {error}") from None
    del body[payload_bytes:]  # only the small parts of the payload remain
    try:
        parts = loans.receive(notes, memoryview(body), taken or descriptors)
    finally:
        close_all(taken)
    if all(route == IN_FRAME for route, _ in notes.parts):
        return message, body
    return message, parts[0] if len(parts) == 1 else tuple(parts)


class Channel:
    """One end of the channel, with blocking I/O."""

    def __init__(self, sock: socket.socket, other: int = THIS_PROCESS) -> None:
        """`other` is the id of the process at the other end."""
        self._socket = sock
        self._other = other
        self._loans = Loans()

    def fileno(self) -> int:
        """Return the socket's descriptor, to wait for it."""
        return self._socket.fileno()

    def send(self, message: Message, *payload: Payload) -> None:
        """Send one frame. Raises ChannelClosed if the channel is closed."""
        descriptors: list[int] = []
        try:
            frame, descriptors = pack(message, as_parts(payload), self._loans, self._other)
            sent = channels.send(self._socket, frame, descriptors)
            if sent < len(frame):
                self._socket.sendall(memoryview(frame)[sent:])
        except ConnectionError:
            raise ChannelClosed from None
        finally:
            close_all(descriptors)

    def receive(self) -> tuple[Message, Received]:
        """Receive one frame. Raises ChannelClosed if the channel is closed, ValueError for invalid
        data."""
        try:
            prefix, descriptors = channels.receive(self._socket, PREFIX.size, MAX_DESCRIPTORS)
        except ConnectionError:
            raise ChannelClosed from None
        try:
            if len(prefix) < PREFIX.size:
                prefix += self._receive_exactly(PREFIX.size - len(prefix))
            return unpack(
                prefix, self._receive_exactly(body_bytes(prefix)), descriptors, self._loans
            )
        finally:
            close_all(descriptors)

    def next_is(self, kind: type[Message]) -> bool:
        """Peek at the next frame, and return whether it is of this kind and has no payload."""
        name = msgpack.packb(kind.__name__)
        # Without a payload, the header follows the prefix. It is a msgpack array: one byte for its
        # length, and then the kind's name.
        at = PREFIX.size + 1
        try:
            return bool(self._socket.recv(at + len(name), socket.MSG_PEEK)[at:] == name)
        except ConnectionError:
            return False

    def _receive_exactly(self, count: int) -> bytearray:
        buffer = bytearray(count)
        view = memoryview(buffer)
        while view:
            try:
                received_bytes = self._socket.recv_into(view)
            except ConnectionError:
                received_bytes = 0
            if received_bytes == 0:
                raise ChannelClosed
            view = view[received_bytes:]
        return buffer
