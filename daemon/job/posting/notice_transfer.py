"""Forwards other members' notices, so that each neighbour gets only those that it lacks.

A notice's *id* has 20 bytes: the first 12 of the SHA-256 of the whole `Notice` message, then the
first 8 of the SHA-256 of its certificate chain. Both are hashed as msgpack in its shortest form.
The field `job_signature` is left out if it is empty.

Each job repeats three steps in each direction of a link:

1. The sender sends `NoticeOffer(ids)`: 1 to MAX_OFFERED ids in one byte string. Their notices
   together have at most PAGE_BYTES, unless there is only one.
2. The receiver answers `NoticeRequest(offer, wishes)`. `offer` is the CRC-32 of `ids`, and `wishes`
   has a byte for each id: SKIP (0), WITHOUT_CHAIN (1) if it has the chain from another notice, or
   WITH_CHAIN (2). While it awaits one of these notices from another neighbour, it delays its
   answer, for at most PATIENCE_S.
3. Unless all wishes are SKIP, the sender sends `NoticePage(offer, notices)`, with an entry for each
   id. The entry is nil if the notice is not wanted, was replaced, or may no longer be sent. Only
   the first entry that needs a requested chain has it; all other chains are empty. A notice above
   PAGE_BYTES goes before the page as a plain `Notice`, and its entry is nil. The receiver puts the
   chains back, drops a notice that then has another id, and verifies the rest as any notice.

The next offer follows step 3, at least PAUSE_S after the last one. An offer without an answer is
repeated every REPEAT_S, because a peer ignores a neighbour that it blocks, and a job that it lacks.
A new offer replaces the one before, and a request or page for any other offer is ignored.

Rules kept here:
- `local.gate` decides which notices a neighbour may receive. It gets no id of any other notice, nor
  can it learn of one by offering a guessed id (`_answer`);
- a queue has each (member, topic) once, so it is never longer than the table. The newest go first;
- all jobs share a neighbour's pauses, because they share its limits (`overlay.links.rate_limits`).
"""

from __future__ import annotations

import logging
import math
import zlib
from collections.abc import Callable
from dataclasses import dataclass, field

import trio
from msgspec.structs import replace

from daemon.job.posting.notice_table import Key, NoticeTable, chain_id, notice_id
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.messages import (
    MAX_OFFERED,
    SKIP,
    WITH_CHAIN,
    WITHOUT_CHAIN,
    Notice,
    NoticeOffer,
    NoticePage,
    NoticeRequest,
)
from overlay.identity.certificates import Chain
from overlay.wire.codec import WireError, size_of

log = logging.getLogger("gossipd.train")

PAGE_BYTES = 44 * 1024  # leaves room for the envelopes within MAX_NOTE_BYTES
# The minimum time between two offers, in which notices collect. It limits a link to 30 of these
# messages and 0.45 MB a second.
PAUSE_S = 0.1
PATIENCE_S = 1.0  # several round trips between continents; after it, a notice may arrive twice
REPEAT_S = 5.0  # well above PATIENCE_S


@dataclass(slots=True)
class _Outgoing:
    """What is still to be sent to one neighbour."""

    queue: dict[Key, None] = field(default_factory=dict)  # an ordered set
    offer: NoticeOffer | None = None  # the offer that has no answer yet
    # The Trio time at which that offer is sent again.
    repeat_at: float = -math.inf


@dataclass(slots=True)
class _Incoming:
    """A neighbour's offer, until its page arrives."""

    offer: NoticeOffer
    # The Trio time by which the request must be sent; after that, by which the page is expected.
    deadline: float
    # This peer's answer to the offer, and the ids that it asks for; None and empty until it is
    # sent.
    request: NoticeRequest | None = None
    wanted: set[bytes] = field(default_factory=set)
    # The chains that this peer already has, by chain id. The page may leave them out.
    chains: dict[bytes, Chain] = field(default_factory=dict)


class NoticeTransfer:
    """Both ends of the three steps, for all neighbours in one job."""

    def __init__(
        self, local: LocalPeer, table: NoticeTable, may_send: Callable[[str, Notice], bool]
    ) -> None:
        """`may_send` says whether a neighbour may get a notice now."""
        self._local = local
        self._table = table
        self._may_send = may_send
        self._outgoing: dict[str, _Outgoing] = {}
        self._incoming: dict[str, _Incoming] = {}

    def advance(self) -> float:
        """Send the offers and requests that are due. Returns the Trio time for the next call."""
        links = self._local.overlay.links
        now = trio.current_time()
        # By neighbour: the Trio time before which it gets no further offer. All jobs share this.
        next_offer_at = self._local.next_offer_at
        # Delete the pauses that are over, so that a neighbour with an entry is one that must wait.
        for peer in [peer for peer in next_offer_at if next_offer_at[peer] <= now]:
            del next_offer_at[peer]
        next_call_at = math.inf
        # As the receiver.
        for peer, incoming in list(self._incoming.items()):
            if peer not in links:
                del self._incoming[peer]
            elif incoming.request is None:
                next_call_at = min(next_call_at, self._answer(peer, incoming, now))
        # As the sender. `repeat_at` is in the future only while an answer is awaited.
        for peer, outgoing in list(self._outgoing.items()):
            if peer not in links or not (outgoing.queue or outgoing.offer):
                del self._outgoing[peer]
                continue
            if peer not in next_offer_at and outgoing.repeat_at <= now:
                next_offer_at[peer] = now + PAUSE_S
                is_congested = links[peer].waiting_bytes > PAGE_BYTES
                if not is_congested:
                    self._offer_next(peer, outgoing)
            next_call_at = min(next_call_at, max(next_offer_at.get(peer, now), outgoing.repeat_at))
        return next_call_at

    # The sender.

    def queue(self, peer: str, notice: Notice) -> None:
        """Queue a notice for a neighbour. If a newer notice replaces it meanwhile, the newer notice
        is sent.
        """
        if peer not in self._outgoing:
            self._outgoing[peer] = _Outgoing()
        queue = self._outgoing[peer].queue
        # This moves the key to the end of the queue, which is sent first.
        queue.pop(notice.key, None)
        queue[notice.key] = None

    def start_over(self, peer: str) -> None:
        """Forget what was queued for a neighbour, and offered to it."""
        self._outgoing.pop(peer, None)

    def _offer_next(self, peer: str, outgoing: _Outgoing) -> None:
        """Offer a neighbour the next page of its queue."""
        limit = MAX_OFFERED
        if outgoing.offer is not None:
            # The last offer got no answer. Queue its notices again, so that `_next_page` checks
            # whether they may still be sent. Take no more than before: the new offer then usually
            # equals the old one, and a late answer still matches.
            limit = len(outgoing.offer.split())
            for identifier in outgoing.offer.split():
                if (unanswered := self._table.with_id(identifier)) is not None:
                    self.queue(peer, unanswered)
            outgoing.offer = None
        notices = self._next_page(peer, outgoing.queue, limit)
        if notices:
            outgoing.offer = NoticeOffer(b"".join(map(self._table.id_of, notices)))
            outgoing.repeat_at = trio.current_time() + REPEAT_S
            self._local.send(peer, outgoing.offer)

    def _next_page(self, peer: str, queue: dict[Key, None], limit: int) -> list[Notice]:
        """Remove up to `limit` notices that fit a page from the end of a queue. They are returned
        in the order in which they were queued.
        """
        notices: list[Notice] = []
        size = 0
        while queue and len(notices) < limit:
            key, _ = queue.popitem()
            notice = self._table.get(key)
            if notice is None or not self._may_send(peer, notice):
                continue
            size += size_of(notice)
            # The first notice is taken whatever its size.
            if notices and size > PAGE_BYTES:
                queue[key] = None
                break
            notices.append(notice)
        return notices[::-1]

    def on_request(self, peer: str, request: NoticeRequest) -> None:
        """Send the page that a neighbour asks for. Raises WireError."""
        outgoing = self._outgoing.get(peer)
        if outgoing is None or outgoing.offer is None or _checksum(outgoing.offer) != request.offer:
            return
        ids = outgoing.offer.split()
        if len(ids) != len(request.wishes):
            raise WireError("a request for notices that does not match its offer")
        outgoing.offer = None
        outgoing.repeat_at = -math.inf
        if not any(request.wishes):  # all wishes are SKIP, which is 0
            return
        entries: list[Notice | None] = []
        chains_sent = set()
        for identifier, wish in zip(ids, request.wishes, strict=True):
            notice = self._table.with_id(identifier)
            if wish == SKIP or notice is None or not self._may_send(peer, notice):
                entries.append(None)
            elif size_of(notice) > PAGE_BYTES:
                self._local.send(peer, notice)
                entries.append(None)
            elif wish == WITH_CHAIN and chain_id(identifier) not in chains_sent:
                chains_sent.add(chain_id(identifier))
                entries.append(notice)
            else:
                entries.append(_with_chain(notice, chain=()))
        self._local.send(peer, NoticePage(request.offer, tuple(entries)))

    # The receiver.

    def on_offer(self, peer: str, offer: NoticeOffer) -> None:
        """Take a neighbour's offer, which `advance` answers."""
        incoming = self._incoming.get(peer)
        if incoming is None or incoming.offer != offer:
            self._incoming[peer] = _Incoming(offer, deadline=trio.current_time() + PATIENCE_S)
        # The neighbour repeats its offer, so it has missed the answer.
        elif incoming.request is not None:
            self._local.send(peer, incoming.request)

    def _answer(self, peer: str, incoming: _Incoming, now: float) -> float:
        """Request the offered notices that this peer lacks.

        If one of them is already requested from another neighbour, the answer is delayed, and the
        Trio time for the next try is returned. Otherwise the result is infinity.
        """
        ids = incoming.offer.split()
        # A notice that the neighbour may not receive is requested even if it is here, so that the
        # answer does not reveal whether this peer has it.
        wanted = set()
        for identifier in ids:
            notice = self._table.with_id(identifier)
            if notice is None or not self._local.gate.may_receive(peer, notice):
                wanted.add(identifier)
            elif peer in self._outgoing:
                self._outgoing[peer].queue.pop(notice.key, None)  # the neighbour has it
        for other in self._incoming.values():
            until = min(incoming.deadline, other.deadline)
            if now < until and not wanted.isdisjoint(other.wanted):
                return until

        wishes = bytearray()
        for identifier in ids:
            if identifier not in wanted:
                wishes.append(SKIP)
            elif (chain := self._table.chain_for(identifier)) is None:
                wishes.append(WITH_CHAIN)
            else:
                wishes.append(WITHOUT_CHAIN)
                incoming.chains[chain_id(identifier)] = chain
        incoming.request = NoticeRequest(_checksum(incoming.offer), bytes(wishes))
        incoming.wanted = wanted
        incoming.deadline = now + PATIENCE_S
        self._local.send(peer, incoming.request)
        if not wanted:
            del self._incoming[peer]
        return math.inf

    def unpack(self, peer: str, page: NoticePage) -> list[Notice]:
        """Return a page's notices with their chains, not yet verified. Raises WireError."""
        incoming = self._incoming.get(peer)
        if incoming is None or incoming.request is None or incoming.request.offer != page.offer:
            return []
        del self._incoming[peer]
        ids = incoming.offer.split()
        if len(ids) != len(page.notices):
            raise WireError("a page of notices that does not match its offer")
        notices = []
        for identifier, entry in zip(ids, page.notices, strict=True):
            if entry is None:
                continue
            # A chain comes only with the first entry that needs it, so keep it for the later ones.
            chain = incoming.chains.setdefault(chain_id(identifier), entry.proof.chain)
            notice = _with_chain(entry, chain)
            if notice_id(notice) == identifier:
                notices.append(notice)
            else:  # the neighbour may be honest: an issuer can make two chains with one id
                log.debug("a notice from %s is not the offered one", self._local.name_of(peer))
        return notices


def _checksum(offer: NoticeOffer) -> int:
    return zlib.crc32(offer.ids)


def _with_chain(notice: Notice, chain: Chain) -> Notice:
    return replace(notice, proof=replace(notice.proof, chain=chain))
