"""Fetches and serves the changes, the results and the joint state of a sliced exchange.

    round DIGEST          the sender's change of the slice that the receiver reduces
    round DIGEST all      its changes of all slices, for a partner that measures its influence
    result DIGEST SLICE   a result, from its reducer or from any member that has it
    state DIGEST          the sender's head, with its joint state unless that has this digest

Rules kept here:
- a request waits until its blob exists. The receiver ends it when it no longer needs the blob, or
  when a result that the sender claims to have is not offered;
- a result must have its reducer's signature, so that any member can pass it on;
- beside other partners, a transfer below MIN_RATE is given up, and its connection counts as slow.
"""

from __future__ import annotations

import hashlib
import logging
import math
import time
from collections.abc import Callable, Sequence

import msgspec
import trio

from daemon.job.exchange.downloads import SILENT_DONOR_S
from daemon.job.exchange.gossip.gathering import CHECK_S, Gathering
from daemon.job.exchange.inbox import BYTES_PER_VALUE, STREAM, Unfit
from daemon.job.exchange.interface import Setup
from daemon.job.exchange.measurements.line_rates import LineRates
from daemon.job.processes.learner_process import LearnerDied, LearnerFailed, run_in
from daemon.job.state import waiting
from daemon.job.state.trust import LAYOUT, SIZE
from gossipd.quantities import progress_in_words
from learner.job.plans import max_span
from learner.protocol.channel import Buffer
from learner.protocol.slices import GiveJointState, JointStateMoved
from learner.slices import codec, events
from learner.slices.events import CHANGE, RESULT, STATE, Fetch, JointState
from learner.slices.history import (
    OUTSIDE,
    Change,
    ChangeHeader,
    Head,
    Result,
    ResultHeader,
    digest_of,
    encode,
)
from learner.slices.machine import Machine
from learner.slices.succession import Terms
from overlay.identity.ids import short
from overlay.membership.signatures import Forged
from overlay.transfer.data_link import INLINE_HASH_BYTES, Blob, FetchFailed
from overlay.wire.messages import Offer, Want

log = logging.getLogger("gossipd.train")

ALL = "all"
PURPOSE = "result of a slice"  # of a reducer's signature
# A joint state has the bytes of two models. No other blob is larger, apart from the headers of a
# tiny model.
MAX_MODELS = 2
MAX_EXTRA_BYTES = 1 << 20


def is_sliced(stream: str) -> bool:
    """Whether a stream belongs to the sliced exchange."""
    return stream.startswith((f"{STREAM} ", f"{RESULT} ", f"{STATE} "))


class Transfers:
    """The transfers of one run. They run in its nursery."""

    def __init__(
        self,
        setup: Setup,
        terms: Terms,
        machine: Callable[[], Machine],
        gathering: Gathering,
        rates: LineRates,
        *,
        on_event: Callable[[events.Event], None],
    ) -> None:
        self.state_progress = ""  # of the last download of a joint state, for the status
        self._setup = setup
        self._local = setup.local
        self._terms = terms
        self._machine = machine
        self._gathering = gathering
        self._rates = rates
        self._on_event = on_event
        model_bytes = BYTES_PER_VALUE * setup.configured.fragment_values
        self._max_bytes = MAX_MODELS * model_bytes + MAX_EXTRA_BYTES
        self._scopes: dict[Fetch, trio.CancelScope] = {}
        self._changed = trio.lowlevel.ParkingLot()  # for the requests that wait
        self._last_served: tuple[Result, Blob] | None = None  # all members ask for the same one
        # Founders all ask one donor. So they share one copy of its state, until its head changes.
        self._given_state: tuple[Head, Blob] | None = None
        self._copying_state = trio.Lock()
        self._ids: dict[str, str] = {}  # by their beginnings

    def id_of(self, name: str) -> str:
        """Return the id of the member that the machine calls `name`; the name if it is unknown."""
        if name not in self._ids:
            members = self._local.overlay.members.members()
            self._ids |= {short(member.entry.peer_id): member.entry.peer_id for member in members}
        return self._ids.get(name, name)

    # Fetching.

    def start(self, fetch: Fetch) -> None:
        """Begin a fetch, which ends with an event unless it is cancelled."""
        scope = self._scopes[fetch] = trio.CancelScope()
        self._setup.nursery.start_soon(self._run, fetch, scope)

    def cancel(self, fetch: Fetch) -> None:
        """End a fetch without an event."""
        self._scopes.pop(fetch).cancel()

    async def changes_of(self, peer: str, digest: str) -> list[bytes]:
        """Fetch a partner's change of each slice. Returns [] if it gives none."""
        try:
            data, _ = await self._download(peer, f"{STREAM} {digest} {ALL}")
            return msgspec.msgpack.decode(data, type=list[bytes])
        except (FetchFailed, msgspec.DecodeError) as error:
            log.info("the changes of %s are not received: %s", short(peer), error)
            return []

    async def _run(self, fetch: Fetch, scope: trio.CancelScope) -> None:
        peer = self.id_of(fetch.peer)
        event: events.Event = events.Failed(fetch)
        with scope:
            try:
                event = events.Arrived(fetch, await self._fetch(peer, fetch))
            except FetchFailed as error:
                log.info("a %s of %s is not received: %s", fetch.kind, fetch.peer, error)
                if isinstance(error, Unfit):
                    self._local.trust.refuse(peer, error.cause, str(error))
        if not scope.cancel_called:
            del self._scopes[fetch]
            self._on_event(event)

    async def _fetch(self, peer: str, fetch: Fetch) -> Change | Result | JointState:
        """Raises FetchFailed."""
        try:
            if fetch.kind == CHANGE:
                return await self._fetch_change(peer, fetch)
            if fetch.kind == RESULT:
                return await self._fetch_result(peer, fetch)
            return await self._fetch_state(peer, fetch)
        except (ValueError, Forged) as error:
            raise Unfit(SIZE, f"its {fetch.kind} is invalid: {error}") from None

    async def _fetch_change(self, peer: str, fetch: Fetch) -> Change:
        data, seconds = await self._download(peer, f"{STREAM} {fetch.digest}")
        header, payload = codec.unpack(data, ChangeHeader)
        if len(payload) and (exchange := self._machine().exchange) is not None:
            # The sender's line has carried one change for each other reducer. `LineRates` wants the
            # rate at which it would send to all members at once.
            head = exchange.head
            receivers = len(set(head.reducers) - {fetch.peer})
            share = receivers / max(1, len(head.members) - 1)
            self._rates.add_change(peer, len(data), seconds, share=share)
        return Change(header, payload)

    async def _fetch_result(self, peer: str, fetch: Fetch) -> Result:
        stream = f"{RESULT} {fetch.digest} {fetch.slice}"
        status = self._machine().neighbours.statuses.get(fetch.peer, OUTSIDE)
        within_s = SILENT_DONOR_S if status.has_result(fetch.digest, fetch.slice) else math.inf
        data, _ = await self._download(peer, stream, within_s=within_s)
        header, payload = codec.unpack(data, ResultHeader)
        # The signature comes first, because the head may change while the payload is hashed.
        if (exchange := self._machine().exchange) is not None:
            self._verify(header, fetch, self.id_of(exchange.head.reducers[fetch.slice]))
        if await _sha256(payload) != header.sha256:
            raise ValueError("it has another hash")
        return Result(header, payload)

    async def _fetch_state(self, peer: str, fetch: Fetch) -> JointState:
        stream = f"{STATE} {fetch.digest}"
        self.state_progress = ""
        within_s = SILENT_DONOR_S + waiting.copying_s(self._max_bytes)
        data, _ = await self._download(peer, stream, within_s=within_s)
        head, payload = codec.unpack(data, Head)
        job = self._setup.job
        has_slices = set(head.parts) == set(range(len(head.reducers)))
        has_parts = len(head.parts) == self._terms.part_count
        has_turn = (
            1 <= head.turn.span <= max_span(job) and 0 <= head.turn.overlap <= job.plan.overlap
        )
        is_in_run = head.is_open and head.next_round <= job.training.rounds
        has_stream = head.stream is None or (
            self._terms.can_stream
            and head.stream.drains == (head.next_round == job.training.rounds)
        )
        if not (has_slices and has_parts and has_turn and has_stream and is_in_run):
            raise ValueError("it has an impossible plan")
        if len(payload):  # founders with one state only agree on its head
            log.info("taking the joint state of round %d from %s", head.round, fetch.peer)
        return JointState(head, payload)

    async def _download(
        self, peer: str, stream: str, *, within_s: float = math.inf
    ) -> tuple[Buffer, float]:
        """Return a blob, and the seconds from its offer to its end. The offer must come `within_s`.
        Raises FetchFailed."""
        local = self._local
        offered_at = math.inf

        def check(offer: Offer) -> None:
            nonlocal offered_at
            if offer.layout != self._setup.configured.layout:
                raise Unfit(LAYOUT, f"its model has another layout ({offer.layout[:32]!r})")
            if offer.size_bytes > self._max_bytes:
                raise Unfit(SIZE, f"{offer.size_bytes} bytes offered")
            offered_at = min(offered_at, trio.current_time())
            progress(0, offer.size_bytes)

        def progress(received: int, size: int) -> None:
            if stream.startswith(STATE):
                self.state_progress = progress_in_words(received, size)
            # All links share a line, so each transfer needs only a fraction of MIN_RATE.
            links = len(local.overlay.links)
            due_s = waiting.JUDGED_AFTER_S + received * links / waiting.MIN_RATE
            scope.deadline = offered_at + due_s if links > 1 else math.inf

        # A lost link may return within moments, and the machine still counts on it.
        while peer not in local.overlay.links and local.view.state(peer) is not None:
            with trio.move_on_after(CHECK_S):
                await local.changed()
        with trio.move_on_after(within_s) as scope:
            _, data = await local.overlay.fetch(
                peer, self._setup.run, stream, 0, check=check, progress=progress, ahead=True
            )
            local.bytes_received += len(data)
            return data, trio.current_time() - offered_at
        if offered_at == math.inf:
            raise FetchFailed("it does not answer")
        self._gathering.mark_slow([peer], local.progress.position.round)
        raise FetchFailed("the connection is too slow")

    def _verify(self, header: ResultHeader, fetch: Fetch, reducer: str) -> None:
        """Raises Forged, or FetchFailed if the reducer's certificate is not known here."""
        if (entry := self._local.overlay.members.get(reducer)) is None:
            raise FetchFailed("its reducer is not known here")
        words = self._signed_words(header, fetch.digest, fetch.slice)
        self._local.overlay.signer.author(
            PURPOSE, words, entry.chain, header.signature, time.time()
        )

    # Serving.

    def signed(self, result: Result, head: Head, number: int) -> Result:
        """Add this peer's signature to its result of slice `number`."""
        words = self._signed_words(result.header, head.digest, number)
        _, signature = self._local.overlay.signer.word(PURPOSE, words)
        return Result(msgspec.structs.replace(result.header, signature=signature), result.payload)

    def _signed_words(self, header: ResultHeader, digest: str, number: int) -> Sequence[object]:
        unsigned = msgspec.structs.replace(header, signature=b"")
        return self._setup.run, digest, number, encode(unsigned)

    def on_changed(self) -> None:
        """The machine may have a blob for which a request waits."""
        self._changed.unpark_all()
        if self._given_state and self._given_state[0] is not self._machine().head_to_give:
            self._given_state = None

    async def provide(self, peer: str, want: Want) -> Blob:
        """Return the blob that a neighbour requests, when it exists. Raises FetchFailed."""
        if not self._trains(peer):
            raise FetchFailed("this is only for the members that train the run")
        while (blob := await self._find(short(peer), want.stream.split(" "))) is None:
            with trio.move_on_after(CHECK_S if want.stream.startswith(STATE) else math.inf):
                await self._changed.park()
        return blob

    def _trains(self, peer: str) -> bool:
        state = self._local.view.state(peer)
        own_state = self._local.train_state()
        return state is not None and state.run == own_state.run and own_state.fits(state)

    async def _find(self, name: str, words: Sequence[str]) -> Blob | None:
        machine = self._machine()
        match words:
            case [kind, digest] if kind == STREAM:
                if (change := machine.change_for(name, digest)) is None:
                    return None
                return self._blob(codec.pack(change.header, change.payload), name, words)
            case [kind, digest, which] if kind == STREAM and which == ALL:
                payloads = [change.payload for change in machine.own_changes(digest)]
                return self._blob(msgspec.msgpack.encode(payloads), words) if payloads else None
            case [kind, digest, number] if kind == RESULT and number.isdecimal():
                result = machine.result(digest, int(number))
                return None if result is None else self._blob_of(result)
            case [kind, digest] if kind == STATE:
                if (head := machine.head_to_give) is None:
                    return None
                return await self._state(head, has_state=JointState.is_known(head, digest))
        raise FetchFailed(f"there is no stream {' '.join(words)[:20]!r}")

    def _blob_of(self, result: Result) -> Blob:
        if self._last_served is None or self._last_served[0] is not result:
            blob = self._blob(codec.pack(result.header, result.payload), result.header)
            self._last_served = result, blob
        return self._last_served[1]

    async def _state(self, head: Head, *, has_state: bool) -> Blob | None:
        """Return None if the learner has gone on to the next head meanwhile."""
        if has_state:
            return self._blob(codec.trailer_of(head), head.digest, has_state)
        async with self._copying_state:
            if self._given_state is not None:
                return self._given_state[1]
            blob = await self._copy_state(head)
            if blob is not None and self._machine().head_to_give is head:
                self._given_state = head, blob
            return blob

    async def _copy_state(self, head: Head) -> Blob | None:
        setup = self._setup
        command = GiveJointState(head.state, codec.trailer_of(head))
        try:
            # Cancelling a command kills the learner, and the neighbour can cancel its request. So
            # the command runs in a task of its own.
            _, data = await run_in(
                setup.nursery, lambda: setup.learner.call(command, JointStateMoved)
            )
        except (LearnerFailed, LearnerDied) as error:
            if isinstance(error, LearnerFailed) and self._machine().head_to_give is not head:
                return None
            raise FetchFailed(str(error)) from None
        return self._blob(data, head.digest)

    def _blob(self, data: bytes | Buffer, *identity: object) -> Blob:
        """Equal blobs get the same name, so that a transfer can continue over a new link."""
        name = digest_of([self._setup.learner.pid, *identity])[:16].encode()
        exchange = self._machine().exchange
        round = exchange.head.next_round if exchange else self._local.progress.position.round
        return Blob(round, self._setup.configured.layout, 0, data, name)


async def _sha256(data: Buffer) -> bytes:
    if len(data) <= INLINE_HASH_BYTES:
        return hashlib.sha256(data).digest()
    return await trio.to_thread.run_sync(lambda: hashlib.sha256(data).digest())
