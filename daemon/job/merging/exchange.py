"""Transfers the models in each step of the merge, unless the partners have equal ones.

In a step, each partner sends its *offer*: the note `MergeStep`, with the step's number and the
sketch and digest of its model. If the models differ, each fetches the other's model, and confirms
that with the note `Fetched`. `view.merging(peer)` is a neighbour's newest offer, or None.

Rules kept here:
- a peer goes on to its next step when it is done with all partners of the current step: each
  partner has fetched this peer's model, or is ahead, or no longer takes part. So a model is needed
  for one step only;
- models whose sketches are nearly equal are sent only if both have digests, and these differ;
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
from daemon.job.state.messages import Fetched, MergeStep
from learner.protocol.channel import Buffer
from learner.protocol.messages import MergeOffered
from overlay.identity.ids import short
from overlay.topology.mixing_graph import Row
from overlay.transfer.data_link import Blob, FetchFailed
from overlay.wire.messages import Offer, Want

log = logging.getLogger("gossipd.train")

STREAM = "merge"
# How long a partner may have no link, and how often this is checked if nothing else happens.
LINK_S = 10.0
CHECK_S = 1.0


@dataclass(slots=True)
class Partner:
    """The state of the exchanges with one neighbour."""

    fetched_step: int = 0  # the last step in which it has fetched this peer's model
    received_step: int = 0  # the last step in which its model has arrived here
    failed_step: int = 0  # the last step in which its model could not be fetched
    is_absent: bool = False  # True if waiting for it has timed out
    # Its offer for this peer's current step; it may have gone on to a later step since.
    offered: MergeStep | None = None
    model: Buffer = field(default_factory=bytearray)  # its fetched model, until the step ends


@dataclass(frozen=True, slots=True)
class Step:
    """The result of one step.

    - `models`: the partners' models that differed from this peer's model.
    - `agrees`: true if a partner that still takes part has the same model as this peer.
    - `differs`: true if such a partner is not known to have the same model. It may be missing from
      `models`, because a partner that is ahead sends nothing.
    - `records`: the weight by training records (`MergeStep.records`) of each partner whose model
      was exchanged, or has the same sketch.
    - `digests`: the digests of the `models` that differ from this peer's only by rounding.
    """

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
        """Two models count as equal if their sketches differ by less than `equal`. Each step
        exchanges one of a model's `fragments`. `has_merged(peer)` returns whether a peer has its
        final model.
        """
        self._has_merged = has_merged
        self._fragments = fragments
        self._local = local
        self._run = run
        self._layout = layout
        self._equal = equal
        self._size_bytes = size_bytes
        self._partners: defaultdict[str, Partner] = defaultdict(Partner)
        self._own_offer: MergeStep | None = None  # for the current or last step
        self._blob: Blob | None = None  # this peer's model, during a step
        # For tests of robustness: the forged model that a neighbour gets in place of `_blob`.
        self._lies: dict[str, Blob] = {}

    @property
    def others_step(self) -> int:
        """The median step of the neighbours that are merging; 0 if there are none. The median is
        used because a single neighbour may claim any step.
        """
        notes = map(self._local.view.merging, self._local.overlay.links)
        steps = sorted(note.step for note in notes if note is not None)
        return steps[(len(steps) - 1) // 2] if steps else 0

    def first_step(self, period: int) -> int:
        """Return the step at which a peer that comes late begins.

        That is the step of the slowest neighbour, which may be waiting for this peer. A neighbour
        that is more than `period` steps behind the others is ignored.
        """
        median_step = self.others_step
        links = self._local.overlay.links
        notes = map(self._local.view.merging, filter(self._takes_part, links))
        steps = [
            note.step for note in notes if note is not None and note.step >= median_step - period
        ]
        return max(1, min([median_step, *steps]))

    @property
    def is_alone(self) -> bool:
        """Whether no neighbour takes part any more."""
        return not any(map(self._takes_part, self._local.overlay.links))

    # Messages and requests from neighbours.

    def on_note(self, peer: str, note: MergeStep | Fetched) -> None:
        partner = self._partners[peer]
        if isinstance(note, MergeStep):
            partner.is_absent = False
            if self._own_offer is not None and note.step == self._own_offer.step:
                partner.offered = note
        else:
            partner.fetched_step = note.step

    def on_linked(self, peer: str) -> None:
        """Repeat over a new link the notes that the neighbour may have missed."""
        if self._own_offer is not None:
            self._send_note(peer, self._own_offer)
        if step := self._partners[peer].received_step:
            self._send_note(peer, Fetched(self._run, step))

    def on_lost(self, peer: str) -> None:
        """Forget a neighbour that is gone, or whose learner has restarted."""
        self._partners.pop(peer, None)

    on_restarted = on_lost

    def provide(self, peer: str, want: Want) -> Blob:
        """Return this peer's model for the current step. Raises FetchFailed."""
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
        """Run one step: offer this peer's model, and fetch the partners' models that differ.

        - `outgoing`, `model`: the bytes of this peer's model, and its sketch and digest.
        - `row`: returns the partners, according to the current member table.
        - `limit_s`: after this time, missing partners are left out.
        - `records`: this peer's weight, sent as `MergeStep.records`.
        """
        self._blob = Blob(step, self._layout, weight=0, data=outgoing.message)
        self._lies = {
            peer: Blob(step, self._layout, weight=0, data=lie)
            for peer, lie in outgoing.lies.items()
        }
        self._own_offer = MergeStep(self._run, step, model.sketch, records, model.digest)
        for peer in self._local.overlay.links:
            self._partners[peer].offered = self._local.view.merging(peer)
            self._send_note(peer, self._own_offer)
        # `row` is called anew each time, because members come and go.
        began = trio.current_time()
        asked = set[str]()
        waits = self._local.progress.waits
        with trio.move_on_after(limit_s):
            async with trio.open_nursery() as nursery:
                while awaited := [peer for peer in row() if not self._is_done(peer, began)]:
                    waits.wait_for(awaited, trio.current_time())  # only for the status
                    for peer in row().keys() - asked:
                        if self._offers_step(peer, step) and not self._is_equal(peer):
                            asked.add(peer)
                            nursery.start_soon(self._fetch, peer, step)
                    with trio.move_on_after(CHECK_S):
                        await self._local.changed()
                nursery.cancel_scope.cancel()
        waits.wait_for((), trio.current_time())  # clears the status
        # Later steps do not wait for a partner that has timed out, until it sends a new offer.
        for peer in row():
            self._partners[peer].is_absent |= not self._is_done(peer, began)
        self._blob = None
        self._lies = {}  # free the memory; models can be large
        return self._result(step, row)

    def _result(self, step: int, row: Callable[[], Row]) -> Step:
        active = [peer for peer in row() if self._takes_part(peer)]
        # A model counts only if the partner has also fetched this peer's model, so that both sides
        # average the same pair.
        models = {peer: self._take(peer) for peer in row() if self._is_exchanged(peer)}
        offers = {
            peer: offered
            for peer in row()
            if (offered := self._partners[peer].offered) is not None and offered.step == step
        }
        return Step(
            models,
            agrees=any(map(self._is_equal, active)),
            differs=not all(map(self._is_equal, active)),
            records={
                peer: offered.records
                for peer, offered in offers.items()
                if peer in models or self._has_same_sketch(offered)
            },
            digests={
                peer: offered.digest
                for peer, offered in offers.items()
                if peer in models and offered.digest and self._has_same_sketch(offered)
            },
        )

    def _take(self, peer: str) -> Buffer:
        model = self._partners[peer].model
        self._partners[peer].model = bytearray()
        return model

    def _is_exchanged(self, peer: str) -> bool:
        partner = self._partners[peer]
        own_offer = self._own_offer
        if own_offer is None:
            return False
        return partner.received_step == own_offer.step and partner.fetched_step >= own_offer.step

    def _is_done(self, peer: str, began: float) -> bool:
        """Whether there is nothing to wait for with a partner of this step, which started at
        `began`. This also marks a partner as absent if it has had no link for too long.
        """
        partner = self._partners[peer]
        own_offer = self._own_offer
        view = self._local.view
        offered = view.merging(peer)
        assert own_offer is not None
        if offered is not None and offered.step >= own_offer.step:
            is_over = offered.step > own_offer.step or partner.failed_step == own_offer.step
            if is_over or self._is_equal(peer) or self._is_exchanged(peer):
                return True
        # A partner without a link or a reported state gets LINK_S from the start of the step.
        if peer not in self._local.overlay.links or view.state(peer) is None:
            partner.is_absent |= trio.current_time() > began + LINK_S
            return partner.is_absent
        # Wait for a partner that is still training or fetching.
        return not self._takes_part(peer)

    def _takes_part(self, peer: str) -> bool:
        """Whether a neighbour works on this run, has not timed out, and has no final model yet."""
        state = self._local.view.state(peer)
        is_expected = state is not None and state.run == self._run and state.life.is_under_way
        return is_expected and not self._partners[peer].is_absent and not self._has_merged(peer)

    def _offers_step(self, peer: str, step: int) -> bool:
        offered = self._local.view.merging(peer)
        return offered is not None and offered.step == step

    def _is_equal(self, peer: str) -> bool:
        """Whether a neighbour's newest offer shows this peer's model."""
        own_offer = self._own_offer
        offered = self._local.view.merging(peer)
        if own_offer is None or offered is None or not self._has_same_sketch(offered):
            return False
        return not (own_offer.digest and offered.digest) or own_offer.digest == offered.digest

    def _has_same_sketch(self, offered: MergeStep | None) -> bool:
        """Whether an offered model's sketch equals this peer's, up to rounding."""
        own_offer = self._own_offer
        if offered is None or own_offer is None or len(offered.sketch) != len(own_offer.sketch):
            return False
        # The steps go through the fragments in a cycle. So two steps have the same fragment only if
        # their distance is a multiple of the number of fragments.
        if (offered.step - own_offer.step) % self._fragments:
            return False
        pairs = zip(offered.sketch, own_offer.sketch, strict=True)
        return max(abs(value - own_value) for value, own_value in pairs) < self._equal

    def compare(self, peers: Iterable[str]) -> tuple[list[str], list[str]]:
        """Split the `peers` that have sent an offer into two lists: the peers with this peer's
        model, and the peers with a different model.
        """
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
            partner.failed_step = step
        else:
            partner.received_step = step
            partner.model = model
            self._local.bytes_received += len(model)
            self._send_note(peer, Fetched(self._run, step))
        self._local.touch()

    def _check(self, offer: Offer) -> None:
        check_fit(offer, self._layout, self._size_bytes)

    def _send_note(self, peer: str, note: MergeStep | Fetched) -> None:
        if peer in self._local.overlay.links:
            self._local.send(peer, note)
