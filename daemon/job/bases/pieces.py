"""Transfers the files of a base between two neighbours, in pieces.

A piece travels like any other blob over the link to a neighbour. So it has the link's encryption,
relays and bandwidth limits. The request for a piece is a `Want` with these fields:
- `scope`: the file's SHA-256;
- `stream`: the text "base LENGTH", with the piece's length in bytes;
- `version`: the piece's offset in the file.

Rules kept here:
- a piece takes about PIECE_S on its connection and has at most MAX_BYTES. So memory does not grow
  with the base, an interruption loses little, and a model that training sends over the same link is
  not delayed for long;
- while this peer trains, the neighbours that fetch a base are served one after the other. Together
  they then use as much of the connection as one neighbour that trains with this peer.
"""

from __future__ import annotations

import hashlib
import re
from pathlib import Path

import trio

from daemon.job.state.group import Group
from overlay.transfer.data_link import Blob, FetchFailed
from overlay.wire.messages import Offer, Want

STREAM = "base"
# The target duration of a piece. A piece costs two round trips besides its bytes, which is 10 % of
# PIECE_S across a continent.
PIECE_S = 1.0
MIN_BYTES = 1 << 17
MAX_BYTES = 1 << 22
# After this time the next neighbour is served, even if the previous one's piece has not arrived.
SERVING_S = 2 * PIECE_S
# A neighbour that has not begun to send a piece after this time is given up.
OFFER_S = 60.0
# The reasons why a neighbour gives no piece.
LACKS = "it does not have it"
COMING = "it is still fetching it"
GATED = "the base is gated, so each owner downloads it"


def is_piece(want: Want) -> bool:
    """Whether a neighbour requests a piece of a base."""
    return want.stream.partition(" ")[0] == STREAM


class Asker:
    """Requests pieces from one neighbour, in a length that suits the connection."""

    def __init__(self, overlay: Group, peer: str) -> None:
        self._overlay = overlay
        self._peer = peer
        self._length = MIN_BYTES

    async def piece(self, sha256: str, offset: int, left: int) -> memoryview:
        """Download the next piece of a file, from `offset` on. `left` is the number of bytes that
        are still missing. Raises FetchFailed.
        """
        length = min(self._length, left)
        began = trio.current_time()

        def check(offer: Offer) -> None:
            """Check the size that the neighbour announces before the bytes, and start timing."""
            nonlocal began
            if offer.size_bytes != length:
                raise FetchFailed(f"it offers {offer.size_bytes} bytes in place of {length}")
            waiting.deadline = float("inf")  # a stalled transfer fails by itself
            began = trio.current_time()

        with trio.move_on_after(OFFER_S) as waiting:
            stream = f"{STREAM} {length}"
            _, data = await self._overlay.fetch(self._peer, sha256, stream, offset, check=check)
            if length == self._length:  # a file's short last piece says little about the speed
                self._length = next_length(length, trio.current_time() - began)
            return data
        raise FetchFailed(f"it has not answered for {OFFER_S:.0f} s")


def next_length(length: int, took_s: float) -> int:
    """Return the length for the next piece, given that `length` bytes took `took_s` seconds.

    Lengths are powers of two, so that the memory of earlier pieces can be reused.
    """
    if took_s < PIECE_S / 2:
        return min(MAX_BYTES, 2 * length)
    return max(MIN_BYTES, length // 2) if took_s > 1.5 * PIECE_S else length


async def read_piece(file: Path, size: int, want: Want) -> Blob:
    """Read the piece that a neighbour requests, from a `file` with `size` bytes. Raises
    FetchFailed.
    """
    match = re.fullmatch(rf"{STREAM} ([0-9]{{1,9}})", want.stream)
    length = int(match[1]) if match else 0
    if not 0 < length <= MAX_BYTES or not 0 <= want.version <= size - length:
        raise FetchFailed("the file has no such piece")

    def read() -> bytes:
        with file.open("rb") as opened:
            opened.seek(want.version)
            return opened.read(length)

    try:
        data = await trio.to_thread.run_sync(read)
    except OSError:
        raise FetchFailed("it cannot read its copy") from None
    # The same piece always gets the same name, so that an interrupted transfer can resume over a
    # new link. `version`, `layout` and `weight` describe models, and stay empty.
    name = hashlib.sha256(f"{want.scope} {want.version} {length}".encode()).digest()[:16]
    return Blob(version=0, layout="", weight=0, data=data, name=name)


class PieceQueue:
    """Lets one neighbour after the other have a piece, in the order of their requests."""

    def __init__(self) -> None:
        self._queue = trio.StrictFIFOLock()
        # The neighbour that is being served. The next one waits for `_done`, or the time `_until`.
        self._peer = ""
        self._until = float("-inf")
        self._done = trio.Event()

    async def wait(self, peer: str) -> None:
        """Wait until a neighbour may get its piece."""
        # A neighbour does not confirm a piece. But it asks for the next one only when the last one
        # has arrived. So after that request, the next neighbour in the queue can be served.
        if peer == self._peer:
            self._done.set()
        async with self._queue:
            with trio.move_on_at(self._until):
                await self._done.wait()
            self._peer = peer
            self._until = trio.current_time() + SERVING_S
            self._done = trio.Event()
