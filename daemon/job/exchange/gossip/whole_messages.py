"""Serves a sync job's messages if they need no earlier ones. `copies` serves those that do."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from daemon.job.exchange.edges import Exchanged
from daemon.job.exchange.inbox import STREAM, Received, check_fit
from daemon.job.exchange.outbox import Outbox
from learner.protocol.messages import Configured
from overlay.wire.messages import Offer


class WholeMessages:
    """Serves this peer's messages from the outbox, and keeps nothing about neighbours. `Copies`
    describes the methods."""

    held: tuple[str, ...] = ()

    def __init__(self, configured: Configured, outbox: Outbox) -> None:
        self._configured = configured
        self.put = outbox.put
        self.find = outbox.find
        self.newest = outbox.newest

    def stream(self, peer: str) -> str:
        return STREAM

    def stream_after(self, peer: str, round: int) -> str:
        return STREAM

    def check(self, stream: str, offer: Offer) -> None:
        self.check_whole(offer)

    def check_whole(self, offer: Offer) -> None:
        check_fit(offer, self._configured.layout, self._configured.message_bytes)

    def on_exchanged(self, exchanged: Exchanged, round: int, neighbours: int) -> float:
        """Estimate the transfer's seconds in a round, where all `neighbours` share the line."""
        return exchanged.duration_s * neighbours

    async def prepare(self, receivers: Collection[str]) -> None:
        """No-op: each message is ready for every receiver."""

    async def take(self) -> None:
        """No-op: the newest message is whole."""

    def on_mixed(
        self, received: Mapping[str, Received], rejected: Collection[str], links: Collection[str]
    ) -> None:
        """No-op: the learner keeps no message."""

    def on_model_replaced(self) -> None:
        """No-op: no message continues an earlier one."""

    def on_restarted(self, peer: str) -> None:
        """No-op: neighbours hold no copies."""

    def forget(self, peer: str) -> None:
        """No-op: nothing is kept about a neighbour."""
