"""Sends only the changes of a model, for `gossip.wire = "topk"` and `"sparse"`.

Each learner keeps a copy of each neighbour's model as the reference for its changes
(`learner.exchange.copies.top_k_copies`). This module serves this peer's copy and its changes, and
tracks which of the neighbours' copies the learner holds.

Theory of operation. A round's message is the changes since the last round. A neighbour that holds a
copy of this peer's model from an earlier round fetches all changes since then. Other neighbours
fetch the whole copy: on a new link, after a restart of either side, or if the missing changes are
larger than the copy. The daemon gets the whole copy from the learner when a neighbour requests it.
With `sparse`, copies begin with the initial model, which all peers have: a new neighbour fetches
the changes of all rounds, unless they are larger than the copy or the model was replaced.

Rules kept here:
- changes only fit the copy that they continue. So consecutive changes form a *series* with a random
  name, which requests and offers contain. A series ends if the learner restarts, if the model is
  replaced, and if a round is repeated;
- the learner has only the copy of its newest round. If a neighbour has fetched nothing of this
  series yet, the daemon gets that copy from the learner before the round goes on;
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
from daemon.job.exchange.outbox import Outbox, Outgoing, TakeModel
from learner.protocol.channel import Buffer
from learner.protocol.messages import Configured
from overlay.transfer.data_link import Blob, FetchFailed
from overlay.wire.messages import Offer, Want

# A request for changes names the stream "changes SERIES ROUND", where SERIES and ROUND identify the
# copy that the requesting neighbour holds.
CHANGES = "changes"


class Copies:
    """Serves the copy of this peer's model, and tracks the copies of its neighbours' models.
    Jobs that send whole models use `WholeMessages` instead, which has the same methods."""

    def __init__(self, configured: Configured, take_model: TakeModel, outbox: Outbox) -> None:
        """`outbox` serves the model itself."""
        self._outbox = outbox
        self._layout = configured.layout
        self._samples = configured.samples
        self._take_model = take_model
        # A whole copy has the size of one round's changes, plus 4 bytes for each value. So a
        # message's size tells which of the two it is.
        self._changes_bytes = configured.message_bytes
        self._copy_bytes = 4 * configured.values + configured.message_bytes
        # By neighbour: the series and the round of the copy that the learner holds.
        self._held: dict[str, tuple[str, int]] = {}
        # One copy from the learner serves all neighbours that wait for it.
        self._lock = trio.Lock()
        # With `sparse`, the name that stands for the initial model in a request; otherwise ''.
        self._initial_name = configured.start
        self.on_model_replaced()  # begins the first series, and defines its attributes
        # Whether the current series starts from the initial model, which all peers have.
        self._is_from_start = bool(self._initial_name)

    # This peer's copy.

    def on_model_replaced(self) -> None:
        """Begin a new series."""
        self._series = secrets.token_hex(8)
        self._newest_round = 0  # the round of the newest message; 0 before the first
        self._changes: dict[int, Buffer] = {}  # by round, without gaps
        self._copy: Blob | None = None  # the whole copy of that round; None until it is needed
        self._is_from_start = False
        self._holders: set[str] = set()  # neighbours that have fetched from this series

    def put(self, round: int, outgoing: Outgoing) -> None:
        """Make a round's message available. It holds the round's changes, or the whole copy if the
        learner has no earlier copy that changes could continue.
        """
        message = outgoing.message
        is_whole = len(message) == self._copy_bytes
        has_earlier = self._newest_round > 0 or self._is_from_start
        if has_earlier and round == self._newest_round + 1 and not is_whole:
            self._changes[round] = message
        else:
            self.on_model_replaced()  # begins a new series
        self._newest_round = round
        self._copy = self._blob(message, round) if is_whole else None
        # Keep only as many changes as are together smaller than the whole copy.
        while len(self._changes) * self._changes_bytes >= self._copy_bytes:
            del self._changes[min(self._changes)]

    async def prepare(self, receivers: Collection[str]) -> None:
        """Get the whole copy from the learner, if one of the round's `receivers` may request it."""
        if not self._holders.issuperset(receivers):
            with suppress(FetchFailed):  # a neighbour's request will then fail too
                await self.take()

    async def find(self, peer: str, want: Want, *, completed: int, has_ended: bool) -> Blob:
        """Return the changes that a neighbour lacks, or else the whole copy. Raises FetchFailed."""
        if not want.stream.startswith(CHANGES):
            return await self._outbox.find(peer, want, completed=completed, has_ended=has_ended)
        held_round = self._round_held(want.stream)
        blob = None
        # For example, a neighbour that holds the copy of round 5 and wants round 8 gets the changes
        # of the rounds 6, 7 and 8, if all three are still kept.
        missing_rounds = () if held_round is None else range(held_round + 1, want.version + 1)
        if missing_rounds and all(round in self._changes for round in missing_rounds):
            blob = self._blob(
                b"".join(self._changes[round] for round in missing_rounds), want.version
            )
        elif want.version == self._newest_round:
            blob = await self.take()  # the next round may end meanwhile
        if blob is None or blob.version != want.version:
            self._holders.discard(peer)
            raise FetchFailed(f"the copy of round {want.version} is not served")
        self._holders.add(peer)
        return blob

    def on_restarted(self, peer: str) -> None:
        """Note that a neighbour has lost its copy of this peer's model."""
        self._holders.discard(peer)

    async def take(self) -> Blob:
        """Return the newest round's whole copy, if need be from the learner. Raises FetchFailed."""
        async with self._lock:
            if self._copy is None:
                series = self._series
                round, copy = await self._take_model(sent=True)
                if (series, round) != (self._series, self._newest_round):
                    raise FetchFailed("the next round has begun")
                self._copy = self._blob(copy, round)
            return self._copy

    def newest(self, peer: str) -> Blob | None:
        """Return the whole copy after the newest round, or None if it is only in the learner."""
        return self._copy

    def _round_held(self, stream: str) -> int | None:
        """Read from a request which round's copy the neighbour holds: 0 for the initial model, and
        None if it holds no copy of this series.
        """
        # The padding keeps a malformed name from raising an error.
        _, series, round = [*stream.split(" "), "", ""][:3]
        if self._is_from_start and series == self._initial_name:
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
        series, round = self._held.get(peer, (self._initial_name, 0))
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
        held_series, _, round_text = stream.removeprefix(f"{CHANGES} ").rpartition(" ")
        held_round = int(round_text)
        # Round 0 means that this peer holds no copy. With `sparse` it still has the initial model,
        # to which the changes of any series may apply.
        if held_round == 0:
            held_series = series if self._initial_name else ""
        # An offer that continues the held copy, and is smaller than a copy, has to be changes.
        if series == held_series and offer.size_bytes < self._copy_bytes:
            size_bytes = (offer.version - held_round) * self._changes_bytes
        check_fit(offer, f"{self._layout} {series}", size_bytes)

    def check_whole(self, offer: Offer) -> None:
        """Raises Unfit for an offer that is not a whole copy."""
        series = _series(offer)
        check_fit(offer, f"{self._layout} {series}", self._copy_bytes)

    def on_exchanged(self, exchanged: Exchanged, round: int, neighbours: int) -> float:
        """Record that the learner gets a neighbour's whole copy from a background exchange.

        Returns an estimate of the seconds that this connection will need in a round, from the rate
        at which the copy arrived. The line must then carry the neighbour's changes of all rounds
        since that copy, up to `round`, or one round's changes from each of the `neighbours`. The
        larger of the two counts.
        """
        self._held[exchanged.peer] = _series(exchanged.offer), exchanged.offer.version
        messages = max(neighbours, round - exchanged.offer.version)
        return exchanged.duration_s * messages * self._changes_bytes / self._copy_bytes

    def on_mixed(
        self, received: Mapping[str, Received], rejected: Collection[str], links: Collection[str]
    ) -> None:
        """Record that the learner has added these messages to its copies of the neighbours' models,
        unless it has `rejected` them."""
        for peer, message in received.items():
            if peer in rejected:
                self.forget(peer)
            elif peer in links:  # a peer that has left meanwhile would never be forgotten
                self._held[peer] = _series(message), message.version

    def forget(self, peer: str) -> None:
        """Forget a neighbour's copy, because the neighbour is gone or its message was refused."""
        self._held.pop(peer, None)
        self._holders.discard(peer)


def _series(offered: Offer | Received) -> str:
    """Read the series from the field `layout`, which is "DIGEST SERIES"."""
    return offered.layout.partition(" ")[2]
