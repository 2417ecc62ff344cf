"""Fetches the other members' shares and slices of a secure sum, and serves this peer's.

For example, A, B and C each cut their masked update into thirds. A fetches the first third (a
share) from B and from C, and adds both to its own first third; the result is A's slice. B does the
same with the second thirds, and C with the last. Then each fetches the two other slices, and has
the whole sum. A share and a slice have the same size.

The argument `mask` is the agreement's effect `MaskForGroup`. It has the group's members with their
keys, sorted by id, and the sum's digest. This module knows nothing about models, because
`daemon.averaging` uses it too.

Rules kept here:
- a request identifies the sum by the requester's public key, because each key is in one sum at
  most. The key is known before the group is. So shares and slices can be requested *ahead*, and
  leave as soon as they exist;
- a blob is served only to the member that has this key in the sum's group;
- a sender first describes its blob in an `Offer`, whose field `layout` has the sum's digest. An
  offer with another size than a slice is refused before memory is allocated;
- a slow transfer is waited for. A transfer that fails is tried again, until it has received nothing
  for STALLED_S. How long to wait for a blob that does not exist yet is decided by the `Agreement`;
- a peer holds the shares and the slice of one open sum, and the slice of its last complete sum,
  which a slower member may still need.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass, field

import trio

from daemon.job.exchange.inbox import Unfit
from daemon.job.exchange.sums.events import Arrived, Awaited, Event, Failed, MaskForGroup, Waiting
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.trust import SIZE
from daemon.job.state.waiting import max_duration_s
from learner.protocol.channel import Buffer
from learner.protocol.shared_memory import Payload
from overlay.identity.ids import short
from overlay.transfer.data_link import Blob, FetchFailed
from overlay.transfer.uploads import STALLED_S
from overlay.wire.messages import Offer, Want

log = logging.getLogger("gossipd.train")

SHARE = "share"
SLICE = "slice"
RETRY_S = 0.5  # the pause after a failed request
# A transfer resumes after a lost link. After a longer loss it begins anew, at most this many times.
MAX_STARTS = 3
SLOWER = 2  # a member is the slowest if its slice is this many times as late as each other one


def stream_of(kind: str, key: bytes) -> str:
    """Return the stream name of a share or slice (`kind`) for the member with this public key."""
    return f"{kind} {key.hex()}"


class Served:
    """The blobs that this peer gives to the members of its sums."""

    def __init__(self) -> None:
        # The blobs of the open sum, by (member, stream).
        self._open: dict[tuple[str, str], Blob] = {}
        # The slice of the last complete sum, with the same kind of keys.
        self._complete: dict[tuple[str, str], Blob] = {}
        self._added = trio.lowlevel.ParkingLot()  # the requests that wait for a blob to exist

    def put_shares(self, mask: MaskForGroup, shares: Buffer) -> None:
        """Serve this peer's shares without copying them. There is one for each member, in the
        order of their ids."""
        view = memoryview(shares)
        size = len(shares) // len(mask.members)
        for index, peer in enumerate(mask.members):
            self._put(mask, SHARE, peer, view[index * size : (index + 1) * size])

    def put_slice(self, mask: MaskForGroup, own: Buffer) -> None:
        """Serve this peer's slice of the sum to all members."""
        for peer in mask.members:
            self._put(mask, SLICE, peer, own)

    def keep_slice(self) -> None:
        """Keep serving this peer's slice after the open sum is complete.

        The shares are no longer needed. Every member has made its slice, so it has fetched its
        share from this peer.
        """
        self._complete = {
            (peer, stream): blob
            for (peer, stream), blob in self._open.items()
            if stream.startswith(SLICE)
        }

    def end_sum(self) -> None:
        """Serve nothing more of the open sum, except a slice that is kept."""
        self._open = {}

    async def find(self, peer: str, want: Want) -> Blob:
        """Return the blob that a member requests. Raises FetchFailed.

        A request ahead waits until the blob exists, or until the member cancels it.
        """
        blob_id = peer, want.stream
        while (blob := self._open.get(blob_id) or self._complete.get(blob_id)) is None:
            if not want.ahead:
                raise FetchFailed("you are in no sum of this peer with that key")
            await self._added.park()
        return blob

    def _put(self, mask: MaskForGroup, kind: str, peer: str, data: Buffer) -> None:
        stream = stream_of(kind, mask.members[peer].key)
        round_of_sum = mask.joint.round + mask.span
        self._open[peer, stream] = Blob(
            version=round_of_sum, layout=mask.sum_digest, weight=0, data=data
        )
        self._added.unpark_all()


@dataclass(slots=True)
class Piece:
    """One member's share or slice on its way to this peer. Times are on Trio's clock."""

    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    offer: Offer | None = None  # set only when the data are complete, so None means "not arrived"
    data: Payload = b""
    # How often the transfer has failed after some data had arrived.
    broken_attempts: int = 0
    began_at: float = math.inf  # when the sender first offered the blob
    ended_at: float = math.inf  # when the data were complete
    # The time of the last data, or of the first failure if no data have arrived.
    silent_since: float = math.inf
    received_bytes: int = 0


class Incoming:
    """Fetches the other members' shares and slices for one sum."""

    def __init__(
        self,
        local: LocalPeer,
        nursery: trio.Nursery,
        *,
        run: str,
        number: int,
        key: bytes,
        sizes: Collection[int],
        on_event: Callable[[Event], None],
        wake: Callable[[], None],
    ) -> None:
        """Prepare the transfers.

        - `number`: the round.
        - `key`: the public key of this peer's update.
        - `sizes`: the sizes in bytes that a slice has in any of the possible groups.
        - `on_event`: gets the events `Arrived` and `Failed`, once the group is known.
        - `wake`: called when all shares, or all slices, have arrived.
        """
        self._local = local
        self._nursery = nursery
        self._on_event = on_event
        self._run = run
        self._round = number
        self._key = key
        self._sizes = sizes
        self._wake = wake
        self.received_bytes = 0  # this count is complete only after `close`
        self._mask: MaskForGroup | None = None  # the agreed group; None until `on_group`
        self._size_bytes = 0  # of that group's slices
        # By kind, and then by member.
        self._pieces: dict[str, dict[str, Piece]] = {SHARE: {}, SLICE: {}}

    def ask(self, peers: Collection[str]) -> None:
        """Request the blobs of the members that will probably be in the group."""
        for kind, pieces in self._pieces.items():
            for peer in peers:
                if peer not in pieces and peer != self._local.overlay.my_id:
                    pieces[peer] = Piece()
                    self._nursery.start_soon(self._fetch, peer, kind, pieces[peer])

    def on_group(self, mask: MaskForGroup, size_bytes: int) -> None:
        """Set the agreed group with the size of its slices, and check the blobs that have arrived
        before."""
        self._mask = mask
        self._size_bytes = size_bytes
        for pieces in self._pieces.values():
            for peer in pieces.keys() - mask.members.keys():
                pieces.pop(peer).scope.cancel()
        self.ask(mask.members)
        for peer in self._pieces[SHARE]:
            self._report_blobs_of(peer)

    def lacking(self, kind: str) -> list[str]:
        """Return the members whose share or slice (`kind`) has not arrived."""
        return [peer for peer, piece in self._pieces[kind].items() if piece.offer is None]

    def awaited(self) -> Waiting:
        """Return for whom the sum waits. A late share delays all slices, so missing shares are
        named first.
        """
        return Waiting(dict.fromkeys(self.lacking(SHARE) or self.lacking(SLICE), Awaited.SENDS))

    def take(self, kind: str) -> list[Payload]:
        """Remove and return the other members' shares or slices, sorted by id. Their memory
        is free as soon as the caller drops them.
        """
        taken = []
        for _, piece in sorted(self._pieces[kind].items()):
            taken.append(piece.data)
            piece.data = b""
        return taken

    def slow(self, local_s: float) -> tuple[str, ...]:
        """Return the members whose connections were much slower than most others in a complete sum.

        A slow sender is recognized by its share, which then delays all slices. A slow receiver is
        recognized by its late slice. `local_s` is the duration of this peer's local training.
        """
        shares = self._pieces[SHARE]
        sending_s = {peer: share.ended_at - share.began_at for peer, share in shares.items()}
        for durations_s in (sending_s, self._slice_delays_s()):
            limit_s = max_duration_s(durations_s.values(), local_s)
            slow_peers = sorted(peer for peer in durations_s if durations_s[peer] > limit_s)
            if slow_peers:
                return tuple(slow_peers)
        return ()

    def slowest(self) -> str | None:
        """Return the member whose line has clearly limited a complete sum, if there is one. Its
        slice is the last to arrive, whether it sends slowly or receives slowly."""
        delays_s = self._slice_delays_s()
        *others, last = sorted(delays_s, key=delays_s.__getitem__)
        return last if others and SLOWER * delays_s[others[-1]] < delays_s[last] else None

    def _slice_delays_s(self) -> dict[str, float]:
        """Return how late each slice was. No slice can exist before its shares have arrived, so
        this counts from the time when this peer got its last share."""
        last_share_at = max(share.ended_at for share in self._pieces[SHARE].values())
        slices = self._pieces[SLICE]
        return {peer: max(0.0, piece.ended_at - last_share_at) for peer, piece in slices.items()}

    def close(self) -> None:
        for pieces in self._pieces.values():
            for piece in pieces.values():
                piece.scope.cancel()
                self.received_bytes += piece.received_bytes
            pieces.clear()

    async def _fetch(self, peer: str, kind: str, piece: Piece) -> None:
        local = self._local
        stream = stream_of(kind, self._key)

        def check(offer: Offer) -> None:
            self._check(offer)
            piece.began_at = min(piece.began_at, trio.current_time())

        def progress(received: int, size: int) -> None:
            piece.received_bytes = received
            piece.silent_since = trio.current_time()

        with piece.scope:
            while piece.offer is None:
                try:
                    piece.offer, piece.data = await local.overlay.fetch(
                        peer,
                        self._run,
                        stream,
                        self._round,
                        check=check,
                        progress=progress,
                        ahead=True,
                    )
                except FetchFailed as error:
                    log.debug("no %s from %s: %s", kind, short(peer), error)
                    is_hopeless = self._count_failure(peer, piece, error)
                    if is_hopeless and not piece.scope.cancel_called:
                        self._on_event(Failed((peer,)))
                        return
                    await trio.sleep(RETRY_S)
        if not piece.scope.cancel_called:
            piece.ended_at = trio.current_time()
            self._report_blobs_of(peer)
            if not self.lacking(kind):
                self._wake()

    def _check(self, offer: Offer) -> None:
        """Raise Unfit, a kind of FetchFailed, unless an offer has the size of a slice.

        If the offer is for a group that is not known here, the size for any group will do.
        `_report_blobs_of` checks it again once the group is known.
        """
        mask = self._mask
        if mask is not None and offer.layout == mask.sum_digest:
            has_slice_size = offer.size_bytes == self._size_bytes
        else:
            has_slice_size = offer.size_bytes in self._sizes
        if not has_slice_size:
            raise Unfit(SIZE, f"{offer.size_bytes} bytes offered are no slice of this sum")

    def _count_failure(self, peer: str, piece: Piece, error: FetchFailed) -> bool:
        """Count a failed request, and return whether it makes the sum fail. Before there is a
        group, no failure does.
        """
        now = trio.current_time()
        if self._mask is None:
            return False
        if isinstance(error, Unfit):
            self._local.trust.refuse(peer, error.cause, str(error))
            return True
        if piece.received_bytes:
            piece.broken_attempts += 1
        self.received_bytes += piece.received_bytes
        piece.received_bytes = 0
        piece.silent_since = min(piece.silent_since, now)
        return piece.broken_attempts >= MAX_STARTS or now >= piece.silent_since + STALLED_S

    def _report_blobs_of(self, peer: str) -> None:
        """Tell the agreement if a member's blobs are complete, or belong to another group."""
        if (mask := self._mask) is None:
            return
        expected = mask.sum_digest, self._size_bytes
        offers = [offer for pieces in self._pieces.values() if (offer := pieces[peer].offer)]
        if any((offer.layout, offer.size_bytes) != expected for offer in offers):
            self._on_event(Failed((peer,)))
        # Both the member's share and its slice are here.
        elif len(offers) == len(self._pieces):
            self._on_event(Arrived(peer))


async def all_reduce(
    mask: MaskForGroup,
    shares: Buffer,
    served: Served,
    incoming: Incoming,
    *,
    add: Callable[[list[Payload]], Awaitable[Buffer]],
    wait: Callable[[Callable[[], bool]], Awaitable[bool]],
) -> Buffer | None:
    """Exchange shares with a group (reduce-scatter), and then slices (all-gather).

    `add` makes this peer's slice from the others' shares. `wait` waits for a condition, and returns
    False if the sum is given up. Returns this peer's slice once `incoming` has all others, or None
    if the sum is given up."""
    served.put_shares(mask, shares)
    if not await wait(lambda: not incoming.lacking(SHARE)):
        return None
    own_slice = await add(incoming.take(SHARE))
    # This call does not wait. It only checks whether the sum was given up during `add`, because the
    # slice must then not be sent.
    if not await wait(lambda: True):
        return None
    served.put_slice(mask, own_slice)
    return own_slice if await wait(lambda: not incoming.lacking(SLICE)) else None
