"""Adds the sites' terms over the network, one total after the other.

Theory of operation. Each site fetches its share of every site's masked terms and adds them; then it
fetches the others' slices of the sum. Requests wait at the other end until their blob exists. Masks
follow from the stored keys and the total's number, so a site that returns offers the same bytes
again. A site that has completed a total answers a request for a share with that total.

Secure aggregation has the same masks, but its own transfers (`sums.transfers`): it gives up on a
slow member and uses each key once, whereas a total must wait and must be repeatable.

Rules kept here:
- the digest of the terms is stored before they leave. Other terms never get the same number;
- a total is stored before it is used, so that this site can always give it to a slower one;
- only the group's members get a blob, and each gets only its own share;
- there is no time limit, and no total without a site.
"""

from __future__ import annotations

import hashlib
import logging
from collections.abc import Callable

import trio
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from daemon.job.state.gate import AllowedMessages
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.topics import TOTALS
from gossipd.messages import Message, Remedy
from gossipd_study.totals import integers
from gossipd_study.totals.group import FixedGroup
from gossipd_study.totals.integers import REPEAT, SAME_PROGRAM, TotalFailed
from gossipd_study.totals.journal import Journal
from overlay.transfer.data_link import Blob, FetchFailed
from overlay.transport.websocket import open_unwrapping_nursery
from overlay.wire.messages import Offer, Want

log = logging.getLogger("gossipd.train")

# The names of the streams.
SHARE = "terms"
SLICE = "total"
WAYS = AllowedMessages(streams=(SHARE, SLICE), topics=(TOTALS.name,))
RETRY_S = 0.5  # after a failed request
CHANGED = Message(
    "this site's terms differ from those that it has sent before, and a second total would reveal"
    " the difference",
    Remedy(
        f"restore its data, settings and software and start it again, or {REPEAT.terminal}",
        page=f"restore its data, settings and software and start it again, or {REPEAT.page}",
    ),
)


class Totals:
    """The totals of one run. `awaited` are the sites whose blobs are missing now."""

    def __init__(self, local: LocalPeer, group: FixedGroup, journal: Journal) -> None:
        self._local = local
        self._group = group
        self._journal = journal
        self._secret: X25519PrivateKey | None = None
        self._open: dict[tuple[str, int, str], Blob] = {}  # by stream, number and receiving site
        self._changed = trio.Event()
        self.awaited: set[str] = set()
        self.count = 0  # of the complete ones

    async def join(self) -> X25519PrivateKey:
        """See `FixedGroup.join`."""
        self._secret = self._secret or await self._group.join()
        return self._secret

    async def add(self, number: int, terms: bytes, label: str = "") -> bytes:
        """Add this site's terms to the total with this `number`, from 0, and return that total.

        All sites need the same length and `label`. Raises TotalFailed, OSError."""
        group = self._group
        journal = self._journal
        in_thread = trio.to_thread.run_sync
        secret = await self.join()
        sites = len(group.sites)
        while self._local.pause:
            await self._local.news()
        name = hashlib.sha256(f"{group.digest} {number} {len(terms)} {label}".encode()).hexdigest()
        if not (slices := await in_thread(self._begin, number, name, terms)):
            own = group.sites.index(group.own)
            shares = await in_thread(
                integers.shares_of, terms, secret, group.keys, own, name.encode()
            )
            slices = await self._exchange(number, name[:32], shares)
        total = integers.total_in(slices, sites, len(terms))
        await in_thread(journal.keep_first, f"{number}.total", slices)
        self._open = {}
        self.count = max(self.count, number + 1)
        self._wake()
        return total

    def sha256(self) -> str:
        """Hash all stored totals, which are the same at every site. Raises OSError."""
        digest = hashlib.sha256()
        for number in range(self.count):
            if not (slices := self._journal.read(f"{number}.total")):
                break
            digest.update(slices)
        return digest.hexdigest()

    def _begin(self, number: int, name: str, terms: bytes) -> bytes:
        """Commit this site to its terms. Returns the total's slices if they are stored."""
        integers.check_range(terms, len(self._group.sites))
        promise = f"{name[:32]} {hashlib.sha256(terms).hexdigest()}".encode()
        if self._journal.keep_first(f"{number}.terms", promise) != promise:
            raise TotalFailed(CHANGED)
        return self._journal.read(f"{number}.total")

    async def _exchange(self, number: int, name: str, shares: list[bytes]) -> bytes:
        """Exchange the shares and then the slices. Returns all slices, concatenated."""
        parts = await self._swap(SHARE, number, name, shares)
        if len(parts) > 1:
            own = await trio.to_thread.run_sync(integers.add, parts)
            parts = await self._swap(SLICE, number, name, [own] * len(parts))
        return b"".join(parts)

    async def _swap(
        self, stream: str, number: int, name: str, outgoing: list[bytes]
    ) -> list[bytes]:
        """Give each site its share or slice. Returns one from each, or only the whole total."""
        group = self._group
        size = len(outgoing[0])
        for site, part in zip(group.sites, outgoing, strict=True):
            self._open[stream, number, site] = Blob(number, name, 0, part)
        self._wake()
        parts = {group.own: outgoing[group.sites.index(group.own)]}
        unfit = list[str]()

        async def take(site: str) -> None:
            def check(offer: Offer) -> None:
                if offer.layout != name or offer.size_bytes not in (size, size * len(outgoing)):
                    unfit.append(site)
                    nursery.cancel_scope.cancel()
                    raise FetchFailed("it is no part of this total")

            parts[site] = await self._fetch(site, stream, number, check)
            self.awaited.discard(site)
            if not self.awaited or len(parts[site]) > size:
                nursery.cancel_scope.cancel()

        self.awaited = {*group.sites} - {group.own}
        try:
            async with open_unwrapping_nursery() as nursery:
                for site in sorted(self.awaited):
                    nursery.start_soon(take, site)
                while self.awaited:
                    group.check(number)
                    await self._local.news()
        finally:
            self.awaited = set()
        if unfit:
            group.check(number)
            raise TotalFailed(
                Message(f"{unfit[0]} adds terms of another shape or type", SAME_PROGRAM)
            )
        whole = [part for part in parts.values() if len(part) > size]
        return whole[:1] or [parts[site] for site in group.sites]

    async def _fetch(
        self, site: str, stream: str, number: int, check: Callable[[Offer], None]
    ) -> bytes:
        local = self._local
        group = self._group
        while True:
            while (peer := group.member(site)) not in local.overlay.links:
                await local.news()
            try:
                _, data = await local.overlay.fetch(
                    peer, group.run, stream, number, check=check, ahead=True
                )
            except FetchFailed as error:
                log.debug("no %s from %s: %s", stream, site, error)
                await trio.sleep(RETRY_S)
            else:
                local.bytes_received += len(data)
                return bytes(data)

    async def provide(self, peer: str, want: Want) -> Blob:
        """Wait for the blob that a site requests. It needs no learner. Raises FetchFailed."""
        group = self._group
        number = want.version
        while True:
            changed = self._changed
            site = group.site_of(peer)
            states = group.states()
            is_site = site and group.own and not self._local.trust.blocks(peer)
            if not is_site or len({states[site].group, states[group.own].group} - {""}) > 1:
                raise FetchFailed("you are not in this site's group for totals")
            if blob := self._open.get((want.stream, number, site)):
                return blob
            try:
                name, slices = await trio.to_thread.run_sync(self._stored, number)
            except OSError as error:
                raise FetchFailed(f"the total cannot be read: {error.strerror}") from None
            if slices:
                own = integers.cut(slices, len(group.sites))[group.sites.index(group.own)]
                return Blob(number, name, 0, own if want.stream == SLICE else slices)
            await changed.wait()

    def _stored(self, number: int) -> tuple[str, bytes]:
        slices = self._journal.read(f"{number}.total")
        return self._journal.read(f"{number}.terms").decode().partition(" ")[0], slices

    def _wake(self) -> None:
        self._changed.set()
        self._changed = trio.Event()
