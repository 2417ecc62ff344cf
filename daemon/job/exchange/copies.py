"""Sends only the changes of a model, for `gossip.wire = "topk"` and `"sparse"`.

Each learner keeps a *copy* of each neighbour's model, and adds the received changes to it
(`learner.exchange.copies`). This module serves this peer's copy and its changes, and tracks which
of the neighbours' copies the learner holds.

Theory of operation. A round's message is the changes since the last round. A neighbour that holds
this peer's copy of an earlier round fetches all changes since then. Others fetch the whole copy: on
a new link, after a restart of either side, or if the missing changes are larger than the copy. The
daemon takes it from the learner when a neighbour requests it. With `sparse`, copies begin with the
initial model, which all peers have: a new neighbour fetches the changes of all rounds, unless they
are larger than the copy or the model was replaced.

Rules kept here:
- changes only fit the copy that they continue. Each series of changes has a random name, which
  requests and offers contain. It ends if the learner restarts, if the model is replaced, and if a
  round is repeated;
- the learner has only the copy of its newest round. For a neighbour that has fetched nothing of
  this series, it is taken before the round goes on;
- the receiver knows the size of what it requests, and refuses everything else before it allocates
  memory.
"""

from __future__ import annotations

import secrets
from collections.abc import Collection, Mapping
from contextlib import suppress

import trio

from daemon.job.exchange.edges import Exchanged
from daemon.job.exchange.inbox import Received, check_fit
from daemon.job.exchange.outbox import TakeModel
from learner.protocol.channel import Buffer
from learner.protocol.messages import Configured
from overlay.transfer.data_link import Blob, FetchFailed
from overlay.wire.messages import Offer, Want

# The stream's name is followed by the series and the round of the copy that the neighbour holds.
CHANGES = "changes"


class Copies:
    """Serves this peer's copy, and tracks the copies of its neighbours."""

    def __init__(self, configured: Configured, take_model: TakeModel) -> None:
        self._layout = configured.layout
        self._samples = configured.samples
        self._take_model = take_model
        self._changes_bytes = configured.message_bytes
        self._copy_bytes = 4 * configured.values + configured.message_bytes
        self._held: dict[str, tuple[str, int]] = {}  # series and round of each neighbour's copy
        self._lock = trio.Lock()  # one copy serves all neighbours that wait for it
        self._start = configured.start
        self.on_model_replaced()
        self._is_from_start = bool(self._start)  # whether the first changes belong to that copy

    # This peer's copy.

    def on_model_replaced(self) -> None:
        """The earlier copy and its changes do not belong to the model: begin a new series."""
        self._series = secrets.token_hex(8)
        self._newest = 0
        self._changes: dict[int, Buffer] = {}  # by round, without gaps
        self._copy: Blob | None = None
        self._is_from_start = False
        self._holders: set[str] = set()  # neighbours that have fetched from this series

    def put(self, round: int, message: Buffer) -> None:
        """Make a round's changes available, or the whole copy that the learner sends first if there
        is no other beginning."""
        is_whole = len(message) == self._copy_bytes
        has_earlier = self._newest > 0 or self._is_from_start
        if has_earlier and round == self._newest + 1 and not is_whole:
            self._changes[round] = message
        else:
            self.on_model_replaced()
        self._newest = round
        self._copy = self._blob(message, round) if is_whole else None
        while len(self._changes) * self._changes_bytes >= self._copy_bytes:
            del self._changes[min(self._changes)]

    async def prepare(self, receivers: Collection[str]) -> None:
        """Take the whole copy if one of this round's `receivers` may request it."""
        if not self._holders.issuperset(receivers):
            with suppress(FetchFailed):  # a request fails then, too
                await self.take()

    async def find(self, peer: str, want: Want) -> Blob:
        """Return the changes that a neighbour lacks, or else the whole copy. Raises FetchFailed."""
        held = self._round_held(want.stream)
        blob = None
        missing = () if held is None else range(held + 1, want.version + 1)
        if missing and all(round in self._changes for round in missing):
            blob = self._blob(b"".join(self._changes[round] for round in missing), want.version)
        elif want.version == self._newest:
            blob = await self.take()  # the next round may end meanwhile
        if blob is None or blob.version != want.version:
            self._holders.discard(peer)
            raise FetchFailed(f"the copy of round {want.version} is not served")
        self._holders.add(peer)
        return blob

    def on_restarted(self, peer: str) -> None:
        """A neighbour's learner has lost this peer's copy."""
        self._holders.discard(peer)

    async def take(self) -> Blob:
        """The whole copy after the newest round. Raises FetchFailed."""
        async with self._lock:
            if self._copy is None:
                series = self._series
                round, copy = await self._take_model(sent=True)
                if (series, round) != (self._series, self._newest):
                    raise FetchFailed("the next round has begun")
                self._copy = self._blob(copy, round)
            return self._copy

    def taken(self) -> Blob | None:
        """The whole copy after the newest round, if it was taken."""
        return self._copy

    def _round_held(self, stream: str) -> int | None:
        """The round of this peer's copy that a neighbour holds, 0 for the initial model, None if it
        has none of this series."""
        _, series, round = [*stream.split(" "), "", ""][:3]
        if self._is_from_start and series == self._start:
            return 0
        return int(round) if series == self._series and round.isdecimal() else None

    def _blob(self, data: Buffer | bytes, round: int) -> Blob:
        return Blob(round, f"{self._layout} {self._series}", self._samples, data)

    # The neighbours' copies.

    @property
    def held(self) -> tuple[str, ...]:
        """The neighbours whose copies the learner holds."""
        return tuple(self._held)

    def stream(self, peer: str) -> str:
        """The stream to request from a neighbour."""
        series, round = self._held.get(peer, (self._start, 0))
        return f"{CHANGES} {series} {round}"

    def stream_after(self, peer: str, round: int) -> str | None:
        """The stream to request once a neighbour's message of `round` is mixed, None if its series
        is not known yet."""
        return f"{CHANGES} {self._held[peer][0]} {round}" if peer in self._held else None

    def check(self, stream: str, offer: Offer) -> None:
        """Raise Unfit unless an offer is the whole copy, or exactly the changes that the requested
        `stream` lacks."""
        series = _series(offer)
        size_bytes = self._copy_bytes
        held_series, _, held_round = stream.removeprefix(f"{CHANGES} ").rpartition(" ")
        if not (round := int(held_round)):
            held_series = series if self._start else ""
        if series == held_series and offer.size_bytes < self._copy_bytes:
            size_bytes = (offer.version - round) * self._changes_bytes
        check_fit(offer, f"{self._layout} {series}", size_bytes)

    def check_whole(self, offer: Offer) -> None:
        """Raises Unfit for an offer that is not a whole copy."""
        series = _series(offer)
        check_fit(offer, f"{self._layout} {series}", self._copy_bytes)

    def on_exchanged(self, exchanged: Exchanged, round: int, neighbours: int) -> float:
        """The learner gets a neighbour's whole copy from an exchange over several rounds. Returns
        how long the connection then needs in a round: first for the changes up to `round`, later
        for those of one round, while as many `neighbours` share it."""
        self._held[exchanged.peer] = _series(exchanged.offer), exchanged.offer.version
        messages = max(neighbours, round - exchanged.offer.version)
        return exchanged.duration_s * messages * self._changes_bytes / self._copy_bytes

    def on_mixed(self, received: Mapping[str, Received], links: Collection[str]) -> None:
        """The learner has added these messages to the neighbours' copies."""
        for peer, message in received.items():
            if peer in links:  # a peer that has left meanwhile would never be forgotten
                self._held[peer] = _series(message), message.version

    def forget(self, peer: str) -> None:
        """A neighbour has left or is no longer one, or its message was refused."""
        self._held.pop(peer, None)
        self._holders.discard(peer)


def _series(offered: Offer | Received) -> str:
    """The name of the series of changes, which follows the layout's digest."""
    return offered.layout.partition(" ")[2]
