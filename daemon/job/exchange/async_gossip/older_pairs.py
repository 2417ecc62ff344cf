"""Trains AD-PSGD (asynchronous pairwise averaging) with neighbours of protocol version 12 or 13.

Such a neighbour fetches this peer's model x_own, as it was after the last mixing, and moves its own
model x_other to the average of the two. This peer then fetches the *opposite delta*,
(x_other − x_own) / 2, and adds it at its next mixing. This peer never begins such an exchange.
Peers of later versions use `edges`.

Rules kept here:
- a model is given to one neighbour between two mixings. With several, the sum of the opposite
  deltas would overshoot the average;
- no more than `MAX_DELTAS` deltas wait to be mixed, or are being fetched from the same neighbour;
  further ones are dropped.
"""

from __future__ import annotations

import logging
from collections import Counter

import trio

from daemon.job.exchange.inbox import Unfit, check_fit
from daemon.job.state.local_peer import LocalPeer
from learner.protocol.channel import Buffer
from learner.protocol.messages import Configured
from overlay.identity.ids import short
from overlay.transfer.data_link import Blob, FetchFailed
from overlay.wire.messages import Offer

log = logging.getLogger("gossipd.train")

# The names of the two streams.
MODEL_TO_AVERAGE = "lend"
OPPOSITE_DELTA = "owed"
MAX_DELTAS = 8


class OlderPairs:
    """Serves this peer's model to such neighbours, and fetches their opposite deltas."""

    def __init__(
        self, local: LocalPeer, nursery: trio.Nursery, *, run: str, configured: Configured
    ) -> None:
        self._local = local
        self._nursery = nursery
        self._run = run
        self._configured = configured
        self._model: Blob | None = None  # the model on offer; None once a neighbour has fetched it
        self._deltas: list[Buffer] = []  # the opposite deltas for the next mixing
        self._fetching: Counter[str] = Counter()  # how many are being fetched from each peer

    def offer(self, model: Blob | None) -> None:
        """Make the model after a mixing available to one neighbour."""
        self._model = model

    def provide(self) -> Blob:
        """Return the model to the first neighbour that asks. Raises FetchFailed for later ones."""
        if self._model is None:
            raise FetchFailed("another neighbour averages with this peer's model")
        model = self._model
        self._model = None
        return model

    def on_paired(self, peer: str, round: int) -> None:
        """Start fetching the opposite delta from a neighbour that has averaged with this peer."""
        if len(self._deltas) < MAX_DELTAS and self._fetching[peer] < MAX_DELTAS:
            self._fetching[peer] += 1
            self._nursery.start_soon(self._fetch_delta, peer, round)

    def take(self) -> tuple[Buffer, ...]:
        """Remove and return the deltas to add to the model, each as bytes, float32 [values]."""
        deltas = tuple(self._deltas)
        self._deltas = []
        return deltas

    async def _fetch_delta(self, peer: str, round: int) -> None:
        def check(offer: Offer) -> None:
            check_fit(offer, self._configured.layout, self._configured.message_bytes)

        try:
            _, delta = await self._local.overlay.fetch(
                peer, self._run, OPPOSITE_DELTA, round, check=check
            )
        except FetchFailed as error:
            log.info("the opposite step from %s is lost: %s", short(peer), error)
            if isinstance(error, Unfit):
                self._local.trust.refuse(peer, error.cause, str(error))
        else:
            self._deltas.append(delta)
            self._local.bytes_received += len(delta)
        finally:
            self._fetching -= Counter((peer,))  # this also removes entries that reach 0
