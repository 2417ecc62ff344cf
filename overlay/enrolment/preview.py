"""Shows a network's job to a ticket's holder before it joins, so that its owner can check the data.

The holder sends `Ask`. The member answers `Accepted` as soon as it knows that the ticket is valid,
then `Shown`, and then the job in chunks. A member that did not make the ticket asks the issuers, as
it does for a peer that joins. The overlay treats the job as opaque bytes.

Rules kept here:
- the holder sends nothing but the secret and a job's name, and only to a verified member;
- until the ticket is accepted, the connection has the same limits as every handshake;
- after that, the transfer may take TRANSFER_S, and the job may have MAX_PREVIEW_BYTES.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TypeVar

import trio

from overlay.enrolment.dialling import (
    FAILURES,
    PASS_ON_S,
    connect_to_issuer,
    description,
    open_enrolment,
    with_member,
)
from overlay.enrolment.messages import (
    ENROL,
    JOB_CHUNK_BYTES,
    MAX_NAME,
    MAX_OTHERS,
    Accepted,
    Ask,
    Denied,
    JobChunk,
    Refused,
    Shown,
    Unreachable,
)
from overlay.enrolment.tickets import Ticket
from overlay.transport.websocket import (
    Dialling,
    Tcp,
    WebSocket,
)
from overlay.wire.codec import WireError

M = TypeVar("M")

TRANSFER_S = 180.0  # the largest job over 0.5 Mbit/s takes 134 s

# A function that sends `Accepted`. Call it once, when the ticket is known to be valid.
Accept = Callable[[], Awaitable[None]]


@dataclass(frozen=True, slots=True)
class Preview:
    """A job as JSON, and the names of the network's other jobs."""

    job: bytes
    others: tuple[str, ...] = ()


async def serve_preview(
    socket: WebSocket,
    show: Callable[[Accept], Awaitable[Preview]],
    handshake_done: Callable[[], None],
) -> None:
    """At a member: answer an `Ask`. Raises Denied if `show` does, and ConnectionLost.

    `show` checks the ticket, calls its argument, and returns the job. `handshake_done` lifts the
    handshake's time limit.
    """

    async def accept() -> None:
        handshake_done()
        await socket.send(ENROL.encode(Accepted()))

    preview = await show(accept)
    others = tuple(name[:MAX_NAME] for name in preview.others[:MAX_OTHERS])
    await socket.send(ENROL.encode(Shown(len(preview.job), others)))
    for start in range(0, len(preview.job), JOB_CHUNK_BYTES):
        await socket.send(ENROL.encode(JobChunk(preview.job[start : start + JOB_CHUNK_BYTES])))


async def ask_for_job(tcp: Tcp, ticket: Ticket, name: str = "") -> Preview:
    """At the ticket's holder: fetch the job with this name, without using up the ticket. '' stands
    for the job that a new member would train. Raises Denied or Unreachable.
    """

    async def talk(socket: WebSocket, _: bytes, limit: trio.CancelScope) -> Preview:
        await _ask(socket, Ask(ticket.secret, name[:MAX_NAME]), limit)
        return await receive_preview(socket)

    # Dial the ticket's addresses, and run `talk` with a member whose network has been verified.
    return await with_member(tcp, ticket, talk)


async def pass_question_on(network: Dialling, address: str, asked: Ask, accept: Accept) -> Preview:
    """At a member that did not make the ticket: pass the `Ask` on to the issuer at `address`, and
    return its answer. Raises Denied or Unreachable.
    """
    try:
        with trio.fail_after(PASS_ON_S) as limit:
            connected = await connect_to_issuer(network, address)
            async with open_enrolment(connected, address) as (socket, _):
                await _ask(socket, asked, limit)
                await accept()
                return await receive_preview(socket)
    except FAILURES as error:
        raise Unreachable(f"{address}: {description(error)}") from None


async def _ask(socket: WebSocket, asked: Ask, limit: trio.CancelScope) -> None:
    """Send `asked`, wait for `Accepted`, and then extend the time `limit` for the transfer."""
    await socket.send(ENROL.encode(asked))
    await _next(socket, Accepted)
    limit.deadline = trio.current_time() + TRANSFER_S


async def receive_preview(socket: WebSocket) -> Preview:
    """Receive the job, after `Accepted`. Raises Denied, ConnectionLost or WireError."""
    shown = await _next(socket, Shown)
    job = bytearray()
    while len(job) < shown.size_bytes:
        job += (await _next(socket, JobChunk)).data
    if len(job) > shown.size_bytes:
        raise WireError("the job is longer than announced")
    return Preview(bytes(job), shown.others)


async def _next(socket: WebSocket, kind: type[M]) -> M:
    message = ENROL.decode(await socket.receive())
    if isinstance(message, Refused):
        raise Denied(message.kind, message.reason)
    if not isinstance(message, kind):
        raise WireError(f"sent {type(message).__name__} in place of {kind.__name__}")
    return message
