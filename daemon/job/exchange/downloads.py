"""Downloads the newest models of several donors at once, as when this peer joins a run late.

A download waits for a model while its bytes arrive, unless most other transfers are much faster.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass

import trio

from daemon.job.exchange.inbox import MODEL, NEWEST, Refuse, Unfit, check_fit
from daemon.job.state.group import Group
from daemon.job.state.trust import WRONG_ROUND
from daemon.job.state.waiting import Transfer, copying_s, max_duration_s
from learner.protocol.channel import Buffer
from overlay.identity.ids import short
from overlay.transfer.data_link import FetchFailed
from overlay.wire.messages import Offer

log = logging.getLogger("gossipd.train")

# A donor that sends nothing for this long is skipped. Before its first byte, it also gets the time
# to copy its model.
SILENT_DONOR_S = 60.0
# How often slow transfers are checked.
CHECK_S = 1.0
# If b donors may be Byzantine, the last b models get this much time after the others have arrived.
STRAGGLER_S = 5.0


@dataclass(frozen=True, slots=True)
class Donation:
    """One neighbour's model.

    - `round`: the number of rounds that the neighbour has completed.
    - `samples`: the number of its training records.
    - `model`: the weights as bytes, float32 [dimension].
    """

    round: int
    samples: int
    model: Buffer

    def weight(self, earlier: int) -> float:
        """Return this model's weight in the donors' average, which grows with its records and its
        rounds. `earlier` is the number of rounds in which earlier runs trained it.
        """
        return float(max(1, self.samples) * (1 + self.round + earlier))


class ModelDownloads:
    """One attempt to download the models of the `donors`."""

    def __init__(
        self,
        overlay: Group,
        donors: Sequence[str],
        *,
        run: str,
        layout: str,
        size_bytes: int,
        rounds: int,
        max_byzantine: int = 0,
        refuse: Refuse = lambda peer, cause, detail: None,
        fragment: int = 0,
        on_progress: Callable[[int], None] = lambda received_bytes: None,
    ) -> None:
        """Prepare the downloads.

        - `layout`, `size_bytes`: what an offered model must have. Others are refused (`Unfit`).
        - `rounds`: the job's number of rounds. A model that claims more rounds is refused.
        - `max_byzantine`: how many donors may be Byzantine, and delay on purpose.
        - `refuse`: counts a refused model against its sender.
        - `fragment`: which fragment to download; 0 for the whole models.
        - `on_progress`: gets the number of bytes that have arrived from the quickest donor.
        """
        self._on_progress = on_progress
        self._overlay = overlay
        self._run = run
        self._refuse = refuse
        self._layout = layout
        self._size_bytes = size_bytes
        self._rounds = rounds
        self._max_byzantine = max_byzantine
        self._stream = f"{MODEL} {fragment}" if fragment else MODEL
        self._began = trio.current_time()
        self._transfers = {peer: Transfer(self._began) for peer in donors}
        self._donations: dict[str, Donation] = {}
        self._scope = trio.CancelScope()  # cancelled when enough models have arrived

    async def run(self) -> dict[str, Donation]:
        """Download the models, and return the models that arrived, by peer id."""
        with self._scope:
            async with trio.open_nursery() as nursery:
                for peer in list(self._transfers):
                    nursery.start_soon(self._fetch, peer)
                if not self._max_byzantine:  # otherwise `_update_deadline` limits the time
                    nursery.start_soon(self._skip_slow_donors)
        return self._donations

    async def _fetch(self, peer: str) -> None:
        """Download one donor's model. A donor that fails or stays silent is dropped."""
        transfer = self._transfers[peer]

        def progress(received: int, size: int) -> None:
            now = trio.current_time()
            transfer.on_progress(received, size, now)
            silence.deadline = now + SILENT_DONOR_S
            fraction = max(other.fraction for other in self._transfers.values())
            self._on_progress(round(fraction * self._size_bytes))

        with trio.move_on_after(SILENT_DONOR_S + copying_s(self._size_bytes)) as silence:
            try:
                offer, model = await self._overlay.fetch(
                    peer, self._run, self._stream, NEWEST, check=self._check, progress=progress
                )
            except FetchFailed as error:
                log.info("no model from %s: %s", short(peer), error)
                if isinstance(error, Unfit):
                    self._refuse(peer, error.cause, str(error))
            else:
                # An offer's `weight` is the sender's number of records.
                self._donations[peer] = Donation(offer.version, offer.weight, model)
                transfer.ended_s = trio.current_time()
        if peer not in self._donations:
            del self._transfers[peer]
        self._update_deadline()

    def _check(self, offer: Offer) -> None:
        check_fit(offer, self._layout, self._size_bytes)
        if offer.version > self._rounds:
            raise Unfit(WRONG_ROUND, f"a model of round {offer.version} of {self._rounds}")

    def _update_deadline(self) -> None:
        """End the downloads if all have arrived, and soon if only Byzantine ones may be missing."""
        missing = len(self._transfers) - len(self._donations)
        if not missing:
            self._scope.cancel()
        elif missing <= self._max_byzantine:
            now = trio.current_time()
            # In a robust average, the honest models must outnumber the Byzantine ones. If that is
            # not yet certain, give the missing models at least as long as the others have taken.
            has_enough = len(self._donations) > 2 * self._max_byzantine
            needed_s = 0.0 if has_enough else now - self._began
            self._scope.deadline = min(self._scope.deadline, now + max(STRAGGLER_S, needed_s))

    async def _skip_slow_donors(self) -> None:
        """Stop the downloads once every missing model takes much longer than most other models."""
        while True:
            await trio.sleep(CHECK_S)
            now = trio.current_time()
            durations = {
                peer: transfer.duration_s(now) for peer, transfer in self._transfers.items()
            }
            # A multiple of the median duration. The 0.0 allows no extra time for training steps.
            limit_s = max_duration_s(durations.values(), 0.0)
            if all(
                peer in self._donations or durations[peer] > limit_s for peer in self._transfers
            ):
                self._scope.cancel()
