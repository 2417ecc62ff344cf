"""Transfers the files of a base (a pretrained model) between two neighbours, in pieces. `Asker`
requests a piece, and `read_piece` answers the request.

A piece is an ordinary blob of the data link, so it has the link's encryption, relays and limits of
bandwidth. Its Want has the file's SHA-256 as scope, `base LENGTH` as stream and the offset as
version.

Rules kept here:
- a piece takes about PIECE_S on its connection and has at most MAX_BYTES. So memory does not grow
  with the base, a cut loses little, and a round's message on the same link is not delayed for long;
- while this peer trains, the neighbours that fetch a base take turns. Together they then use as
  much of the connection as one partner of a round.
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
FIRST_VERSION = 18  # the first protocol version with bases
# A piece costs two round trips besides its bytes: 10 % of PIECE_S across a continent.
PIECE_S = 1.0
MIN_BYTES = 1 << 17
MAX_BYTES = 1 << 22
TURN_S = 2 * PIECE_S  # after which the next neighbour gets a piece, also if the last is not done
# A neighbour that has not begun to send a piece after this time is given up.
OFFER_S = 60.0
# Why a neighbour gives no piece.
LACKS = "it does not have it"
COMING = "it is still fetching it"
GATED = "the base is gated, so each owner downloads it"


def is_piece(want: Want) -> bool:
    """Whether a neighbour requests a piece of a base."""
    return want.stream.partition(" ")[0] == STREAM


class Asker:
    """Requests pieces of one neighbour, in a length that suits the connection."""

    def __init__(self, overlay: Group, peer: str) -> None:
        self._overlay = overlay
        self._peer = peer
        self._length = MIN_BYTES

    async def piece(self, sha256: str, offset: int, left: int) -> memoryview:
        """The next bytes from `offset` on of a file of which `left` are missing. Raises
        FetchFailed."""
        length = min(self._length, left)
        began = trio.current_time()

        def check(offer: Offer) -> None:
            nonlocal began
            if offer.size_bytes != length:
                raise FetchFailed(f"it offers {offer.size_bytes} bytes in place of {length}")
            waiting.deadline = float("inf")  # a stalled transfer fails by itself
            began = trio.current_time()

        with trio.move_on_after(OFFER_S) as waiting:
            stream = f"{STREAM} {length}"
            _, data = await self._overlay.fetch(self._peer, sha256, stream, offset, check=check)
            if length == self._length:
                self._length = next_length(length, trio.current_time() - began)
            return data
        raise FetchFailed(f"it has not answered for {OFFER_S:.0f} s")


def next_length(length: int, took_s: float) -> int:
    """The length of the next piece. Powers of two, so that their memory is used again."""
    if took_s < PIECE_S / 2:
        return min(MAX_BYTES, 2 * length)
    return max(MIN_BYTES, length // 2) if took_s > 1.5 * PIECE_S else length


async def read_piece(file: Path, size: int, want: Want) -> Blob:
    """The piece that a neighbour requests of a `file` with `size` bytes. Raises FetchFailed."""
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
    # With the same name, a piece goes on over a new link where it was cut.
    name = hashlib.sha256(f"{want.scope} {want.version} {length}".encode()).digest()[:16]
    return Blob(0, "", 0, data, name)


class Turns:
    """Lets one neighbour after the other have a piece, in the order of their requests."""

    def __init__(self) -> None:
        self._queue = trio.StrictFIFOLock()
        self._peer = ""
        self._until = float("-inf")
        self._done = trio.Event()

    async def wait(self, peer: str) -> None:
        """Wait for a neighbour's turn. Its request also shows that its last piece has arrived."""
        if peer == self._peer:
            self._done.set()
        async with self._queue:
            with trio.move_on_at(self._until):
                await self._done.wait()
            self._peer = peer
            self._until = trio.current_time() + TURN_S
            self._done = trio.Event()
