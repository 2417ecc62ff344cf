"""The exchanges of the merge: with each partner of a step, both fetch the other's model, or neither
does because they are equal.

Rules kept here:
- a peer goes on to its next step when it is done with all partners of this one: each has fetched
  its model, or is ahead, or takes no part any more. So a model is needed for one step only;
- models that hardly differ by their sketches are sent only if their digests say that the bits
  differ;
- partners may still train their last rounds, or have slow connections. A step waits for them while
  they take part, up to a limit.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

import trio

from daemon.job.exchange.inbox import Unfit, check_fit
from daemon.job.exchange.outbox import Outgoing
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.messages import MERGES_SINCE, Fetched, MergeStep
from learner.protocol.channel import Buffer
from learner.protocol.messages import MergeOffered
from overlay.identity.ids import short
from overlay.topology.mixing_graph import Row
from overlay.transfer.data_link import Blob, FetchFailed
from overlay.wire.messages import Offer, Want

log = logging.getLogger("gossipd.train")

STREAM = "merge"
# How long a partner may have no link, and how often this is checked if nothing else happens.
LINK_S, CHECK_S = 10.0, 1.0


@dataclass(slots=True)
class Partner:
    """How far the exchanges with a neighbour are."""

    has_mine: int = 0  # the last step in which it has fetched this peer's model
    has_come: int = 0  # the last step in which its model has arrived
    failed: int = 0  # the last step in which its model could not be fetched
    is_absent: bool = False  # waiting for it has timed out
    offered: MergeStep | None = None  # in this peer's current step; it may be further by now
    model: Buffer = field(default_factory=bytearray)


@dataclass(frozen=True, slots=True)
class Step:
    """One step's result: the partners' models that differed from this peer's, and whether a partner
    that takes part `agrees` with it or `differs`. One that is ahead may differ and send nothing.
    `records`: what the partners told whose models were exchanged in this step, or were equal.
    `digests`: of those `models` that differ from this peer's only by rounding."""

    models: dict[str, Buffer]
    agrees: bool
    differs: bool
    records: dict[str, float]
    digests: dict[str, str]


class MergeExchange:
    """The exchanges of one run's merge, one step after the other."""

    def __init__(
        self,
        local: LocalPeer,
        *,
        run: str,
        layout: str,
        size_bytes: int,
        equal: float,
        fragments: int,
        has_merged: Callable[[str], bool],
    ) -> None:
        """`equal`: the distance up to which models count as equal. `fragments`: of a model;
        successive steps exchange one each. `has_merged(peer)`: whether it has a final model."""
        self._has_merged = has_merged
        self._fragments = fragments
        self._local, self._run, self._layout, self._equal = local, run, layout, equal
        self._size_bytes = size_bytes
        self._partners: defaultdict[str, Partner] = defaultdict(Partner)
        self._mine: MergeStep | None = None
        self._blob: Blob | None = None  # this peer's model, during a step
        self._lies: dict[str, Blob] = {}

    @property
    def others_step(self) -> int:
        """The step that most of the merging neighbours have reached, 0 without any. A single one
        may claim any step."""
        notes = map(self._local.view.merging, self._local.overlay.links)
        steps = sorted(note.step for note in notes if note is not None)
        return steps[(len(steps) - 1) // 2] if steps else 0

    def first_step(self, period: int) -> int:
        """Where a late peer begins: with the slowest neighbour, which may be waiting for it, unless
        that one is more than a `period` of steps behind the others."""
        usual, links = self.others_step, self._local.overlay.links
        notes = map(self._local.view.merging, filter(self._takes_part, links))
        steps = [note.step for note in notes if note is not None and note.step >= usual - period]
        return max(1, min([usual, *steps]))

    @property
    def is_alone(self) -> bool:
        """Whether no neighbour takes part any more."""
        return not any(map(self._takes_part, self._local.overlay.links))

    # Messages and requests from neighbours.

    def on_note(self, peer: str, note: MergeStep | Fetched) -> None:
        """A neighbour offers its model, or has fetched this peer's."""
        partner = self._partners[peer]
        if isinstance(note, MergeStep):
            partner.is_absent = False
            if self._mine is not None and note.step == self._mine.step:
                partner.offered = note
        else:
            partner.has_mine = note.step

    def on_linked(self, peer: str) -> None:
        """A new link: repeat what the neighbour may have missed."""
        if self._mine is not None:
            self._tell(peer, self._mine)
        if step := self._partners[peer].has_come:
            self._tell(peer, Fetched(self._run, step))

    def on_lost(self, peer: str) -> None:
        """A neighbour has left or is no longer one, or its learner has restarted."""
        self._partners.pop(peer, None)

    on_restarted = on_lost

    def provide(self, peer: str, want: Want) -> Blob:
        """This peer's model. Raises FetchFailed."""
        if self._blob is None or self._blob.version != want.version:
            raise FetchFailed(f"step {want.version} of the merge is not served")
        return self._lies.get(peer, self._blob)

    # The steps.

    async def exchange(
        self,
        step: int,
        outgoing: Outgoing,
        model: MergeOffered,
        row: Callable[[], Row],
        *,
        limit_s: float,
        records: float = 0.0,
    ) -> Step:
        """Offer this peer's model, and fetch those of the partners that differ from it. `row()` are
        the partners by the current member table; after `limit_s` the missing ones are left
        out. `records` as in `MergeStep`."""
        self._blob = Blob(step, self._layout, 0, outgoing.message)
        self._lies = {p: Blob(step, self._layout, 0, lie) for p, lie in outgoing.lies.items()}
        self._mine = MergeStep(self._run, step, model.sketch, records, model.digest)
        for peer in self._local.overlay.links:
            self._partners[peer].offered = self._local.view.merging(peer)
            self._tell(peer, self._mine)
        began, asked = trio.current_time(), set[str]()
        waits = self._local.progress.waits
        with trio.move_on_after(limit_s):
            async with trio.open_nursery() as nursery:
                while awaited := [peer for peer in row() if not self._is_done(peer, began)]:
                    waits.wait_for(awaited, trio.current_time())
                    for peer in row().keys() - asked:
                        if self._is_at(peer, step) and not self._is_equal(peer):
                            asked.add(peer)
                            nursery.start_soon(self._fetch, peer, step)
                    with trio.move_on_after(CHECK_S):
                        await self._local.changed()
                nursery.cancel_scope.cancel()
        waits.wait_for((), trio.current_time())
        for peer in row():
            self._partners[peer].is_absent |= not self._is_done(peer, began)
        self._blob, self._lies = None, {}  # large models need the memory
        there = [peer for peer in row() if self._takes_part(peer)]
        models = {peer: self._take(peer) for peer in row() if self._is_exchanged(peer)}
        offers = {
            peer: offered
            for peer in row()
            if (offered := self._partners[peer].offered) is not None and offered.step == step
        }
        return Step(
            models,
            agrees=any(map(self._is_equal, there)),
            differs=not all(map(self._is_equal, there)),
            records={
                peer: offered.records
                for peer, offered in offers.items()
                if peer in models or self._has_my_sketch(offered)
            },
            digests={
                peer: offered.digest
                for peer, offered in offers.items()
                if peer in models and offered.digest and self._has_my_sketch(offered)
            },
        )

    def _take(self, peer: str) -> Buffer:
        model, self._partners[peer].model = self._partners[peer].model, bytearray()
        return model

    def _is_exchanged(self, peer: str) -> bool:
        """Whether this peer and a partner have each other's models."""
        partner, mine = self._partners[peer], self._mine
        return mine is not None and partner.has_come == mine.step <= partner.has_mine

    def _is_done(self, peer: str, began: float) -> bool:
        """Whether there is nothing to wait for with a partner of this step."""
        partner, mine, view = self._partners[peer], self._mine, self._local.view
        offered = view.merging(peer)
        assert mine is not None
        if offered is not None and offered.step >= mine.step:
            is_over = offered.step > mine.step or partner.failed == mine.step
            if is_over or self._is_equal(peer) or self._is_exchanged(peer):
                return True
        if peer not in self._local.overlay.links or view.state(peer) is None:
            partner.is_absent |= trio.current_time() > began + LINK_S
            return partner.is_absent
        return not self._takes_part(peer)

    def _takes_part(self, peer: str) -> bool:
        state = self._local.view.state(peer)
        is_expected = state is not None and state.run == self._run and state.life.is_under_way
        return is_expected and not self._partners[peer].is_absent and not self._has_merged(peer)

    def _is_at(self, peer: str, step: int) -> bool:
        offered = self._local.view.merging(peer)
        return offered is not None and offered.step == step

    def _is_equal(self, peer: str) -> bool:
        """Whether a neighbour's model is equal to this peer's, as far as sketches and digests
        tell."""
        mine, offered = self._mine, self._local.view.merging(peer)
        if mine is None or offered is None or not self._has_my_sketch(offered):
            return False
        return not (mine.digest and offered.digest) or mine.digest == offered.digest

    def _has_my_sketch(self, offered: MergeStep | None) -> bool:
        mine = self._mine
        if offered is None or mine is None or len(offered.sketch) != len(mine.sketch):
            return False
        if (offered.step - mine.step) % self._fragments:
            return False  # these are different parts of the models
        pairs = zip(offered.sketch, mine.sketch, strict=True)
        return max(abs(one - other) for one, other in pairs) < self._equal

    def compare(self, peers: Iterable[str]) -> tuple[list[str], list[str]]:
        """Which of these peers have this peer's model after their merge, and which another one."""
        merged = [peer for peer in peers if self._local.view.merging(peer) is not None]
        equal = [peer for peer in merged if self._is_equal(peer)]
        return equal, [peer for peer in merged if peer not in equal]

    async def _fetch(self, peer: str, step: int) -> None:
        partner = self._partners[peer]
        try:
            _, model = await self._local.overlay.fetch(
                peer, self._run, STREAM, step, check=self._check
            )
        except FetchFailed as error:
            log.info("no model from %s in the merge: %s", short(peer), error)
            if isinstance(error, Unfit):
                self._local.trust.refuse(peer, error.cause, str(error))
            partner.failed = step
        else:
            partner.has_come, partner.model = step, model
            self._tell(peer, Fetched(self._run, step))
        self._local.touch()

    def _check(self, offer: Offer) -> None:
        check_fit(offer, self._layout, self._size_bytes)

    def _tell(self, peer: str, note: MergeStep | Fetched) -> None:
        if self._local.overlay.version_of(peer) >= MERGES_SINCE:
            self._local.send(peer, note)
