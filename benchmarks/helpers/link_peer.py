"""One of two connected peers that send each other data, for `benchmarks.links`.

Each peer has its own process. Over the same connections as in a running daemon, they tell each
other what to fetch and how long it took. Beside the overlay, each listens for plain sockets, which
send the same data without gossipd.
"""

from __future__ import annotations

import json
import random
import socket
import ssl
import sys
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import trio

from benchmarks.helpers.ports import reserved_port
from daemon.identity.credentials import Credentials
from learner.protocol.shared_memory import Pool
from overlay.enrolment.protocol import Enrolled
from overlay.runtime import Overlay, open_overlay
from overlay.timing import PROFILES
from overlay.transfer.data_link import Blob
from overlay.transport.resources import Resources, let_tasks_run_soon
from overlay.transport.tls import Tls
from overlay.transport.websocket import Tcp
from overlay.wire.entries import MemberEntry
from overlay.wire.messages import Want

PIECE_BYTES = 1 << 20  # that a plain socket sends at once
BEAT_S = 0.005


@dataclass
class Session:
    """Offers data of any size, answers the other peer, and measures how late notes arrive."""

    data: memoryview
    answers: trio.MemorySendChannel[dict[str, Any]] = field(init=False)
    replies: trio.MemoryReceiveChannel[dict[str, Any]] = field(init=False)
    delays_s: list[float] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.answers, self.replies = trio.open_memory_channel(1000)

    def report(self, kind: str, data: dict[str, Any]) -> None: ...

    def linked(self, peer: str) -> None: ...

    def may_change_network(self) -> bool:
        return False

    def network_adopted(self, network_id: str) -> None: ...

    def note(self, peer: str, body: bytes) -> None:
        said = json.loads(body)
        if "sent" in said:
            self.delays_s.append(time.monotonic() - said["sent"])
        else:
            self.answers.send_nowait(said)

    async def provide(self, peer: str, want: Want) -> Blob:
        return Blob(1, "", 1, self.data[: want.version])


@dataclass(frozen=True)
class Host:
    """What runs one overlay."""

    overlay: Overlay
    session: Session
    registrar: None = None

    @property
    def listener(self) -> Session:
        """Gets the overlay's events."""
        return self.session


def credentials(folder: Path, founder: Credentials | None) -> Credentials:
    """A new member of the founder's network, or its founder."""
    folder.mkdir()
    made = Credentials(folder)
    if founder is None:
        made.found()
    else:
        chain = founder.certify(made.key.public_key(), "member")
        made.take(Enrolled(founder.authority, chain))
    return made


@contextmanager
def closed_port() -> Iterator[str]:
    """An address that refuses connections."""
    with reserved_port() as port:
        yield f"wss://127.0.0.1:{port}"


@asynccontextmanager
async def open_peer(
    mine: Credentials, data: memoryview, *, tls: bool, is_hidden: bool = False
) -> AsyncIterator[Host]:
    """A running overlay on loopback, with the memory and the threads of a daemon. Others cannot
    dial a hidden one."""
    pool = Pool()
    let_tasks_run_soon()
    with pool.opened(), closed_port() as nowhere:
        async with open_overlay(
            MemberEntry(mine.peer_id, "", (), 1, True, -1),
            lambda overlay: Host(overlay, Session(data)),
            network_id=mine.network,
            listen="127.0.0.1:0",
            advertise=(nowhere,) if is_hidden else (),
            network=Tls(Tcp(), mine.contexts()) if tls else Tcp(),
            profile=PROFILES["local"],
            rng=random.Random(1),
            signer=mine.signer() if tls else None,
            resources=Resources(lambda size_bytes, scope, stream: pool.allocate(size_bytes)),
        ) as host:
            yield host


async def fetch(host: Host, peer: str, size_bytes: int) -> float:
    """Fetch so much from a neighbour; returns the seconds."""
    began = time.perf_counter()
    await host.overlay.fetch(peer, "", "", size_bytes, check=lambda offer: None)
    return time.perf_counter() - began


async def beat(host: Host) -> None:
    """Send notes all the time, whose delay the neighbour measures."""
    while True:
        for peer in host.overlay.links:
            host.overlay.send_note(peer, json.dumps({"sent": time.monotonic()}).encode())
        await trio.sleep(BEAT_S)


def send_plainly(sock: socket.socket, data: memoryview) -> None:
    """Send everything as a blocking program does."""
    for at in range(0, len(data), PIECE_BYTES):
        sock.sendall(data[at : at + PIECE_BYTES])


def receive_plainly(sock: socket.socket, into: memoryview) -> None:
    """Fill the memory."""
    while into:
        into = into[sock.recv_into(into) :]


def serve_plainly(listener: socket.socket, context: ssl.SSLContext | None, data: memoryview) -> int:
    """Answer connections: the first eight bytes are a size, positive to get so much, negative to
    send it. Runs for ever."""
    into = memoryview(bytearray(len(data)))
    while True:
        plain, _ = listener.accept()
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock = plain if context is None else context.wrap_socket(plain, server_side=True)
        with sock:
            head = bytearray(8)
            receive_plainly(sock, memoryview(head))
            size = int.from_bytes(head, signed=True)
            if size > 0:
                send_plainly(sock, data[:size])
                sock.recv(1)
            else:
                receive_plainly(sock, into[:-size])
                sock.sendall(b"x")


def transfer_plainly(
    address: tuple[str, int],
    context: ssl.SSLContext | None,
    data: memoryview,
    into: memoryview,
    size: int,
) -> float:
    """Receive `size` bytes from `serve_plainly`, or send −size; returns the seconds."""
    plain = socket.create_connection(address)
    plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock = plain if context is None else context.wrap_socket(plain)
    with sock:
        began = time.perf_counter()
        sock.sendall(size.to_bytes(8, signed=True))
        if size > 0:
            receive_plainly(sock, into[:size])
        else:
            send_plainly(sock, data[:-size])
            sock.recv(1)
        seconds = time.perf_counter() - began
        if size > 0:
            sock.sendall(b"x")
    return seconds


async def serve(mine: Credentials, seed: str, data: memoryview, *, tls: bool, peer: str) -> None:
    """Join through `seed` and do what `peer` says; if that is another one, nobody can dial this
    peer."""
    context = mine.contexts().server if tls else None
    listener = socket.create_server(("127.0.0.1", 0))
    threading.Thread(target=serve_plainly, args=(listener, context, data), daemon=True).start()
    opened = open_peer(mine, data, tls=tls, is_hidden=bool(peer))
    async with opened as host, trio.open_nursery() as nursery:
        seed_id = await host.overlay.join(seed)
        peer = peer or seed_id
        while peer not in host.overlay.links:  # noqa: ASYNC110 — a benchmark may look now and then
            await trio.sleep(0.01)

        def say(**said: Any) -> None:
            host.overlay.send_note(peer, json.dumps(said).encode())

        nursery.start_soon(beat, host)
        say(plain=listener.getsockname())
        async for order in host.session.replies:
            say(seconds=await fetch(host, peer, order["fetch"]))


async def relay(mine: Credentials) -> None:
    """Print this peer's address, and pass on connections between others. Runs for ever."""
    async with open_peer(mine, memoryview(b""), tls=True) as host:
        print(host.overlay.address, flush=True)
        await trio.sleep_forever()


def main(folder: str, seed: str = "", megabytes: str = "0", tls: str = "", peer: str = "") -> None:
    """The second peer's process; without a `seed`, a third one's."""
    if not seed:
        trio.run(relay, Credentials(Path(folder)))
    data = memoryview(random.Random(1).randbytes(1 << 20) * int(megabytes))
    run: Callable[..., Any] = serve
    trio.run(lambda: run(Credentials(Path(folder)), seed, data, tls=tls == "tls", peer=peer))


if __name__ == "__main__":
    main(*sys.argv[1:])
