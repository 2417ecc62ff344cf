"""Routes the overlay's events and the neighbours' notes to the components of one job."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any

import trio

from daemon.job.posting.notices import Notices
from daemon.job.posting.orders import Orders
from daemon.job.posting.spreading import JobSpreader
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.messages import (
    Announce,
    Conditions,
    Fetched,
    InHistory,
    InJob,
    JobOffer,
    JobRequest,
    JobState,
    MergeStep,
    Note,
    Notice,
    NoticeOffer,
    NoticePage,
    NoticeRequest,
    Passed,
    Shared,
    TrainState,
)
from daemon.job.state.neighbours import DuplicateAnnouncement
from daemon.job.state.trust import DUPLICATE, WRONG_ROUND
from daemon.job.training.supervisor import Supervisor
from overlay.wire.codec import WireError

if TYPE_CHECKING:
    from daemon.job.training.run import Exchanges

# How often the sites of a closed study are checked. No event says that a member has a new
# certificate.
POLL_S = 1.0


class Dispatcher:
    """Knows which component of a job needs which event or note."""

    def __init__(
        self,
        local: LocalPeer,
        spreader: JobSpreader,
        notices: Notices,
        orders: Orders,
        supervisor: Supervisor,
    ) -> None:
        self._local = local
        self._spreader = spreader
        self._notices = notices
        self._orders = orders
        self._supervisor = supervisor

    def follow(self, kind: str, data: dict[str, Any]) -> None:
        """Act on an event of a member or a link."""
        if kind == "member.revoked":  # it may have submitted the job, or given an order
            self._spreader.check_author()  # voids the job if its leader is no longer accepted
            self._orders.obey()  # applies the orders that are valid now
        if "peer" not in data:
            return
        if kind == "link.down":
            self._local.greeted_by.discard(data["peer"])
        # A member that was away, or only suspected, gets the full time to link again.
        if kind == "link.up" or kind.startswith("member."):
            self._local.unlinked_since.pop(data["peer"], None)
        if kind == "link.down" and self._may_return(data):
            self._local.view.on_lost(data["peer"])  # unlike `forget`, this keeps its last notes
        elif kind in ("link.down", "member.dead", "member.expired"):
            self._local.view.forget(data["peer"])
            for exchange in self.exchanges:
                exchange.on_lost(data["peer"])

    def _may_return(self, link: dict[str, Any]) -> bool:
        """Whether a link broke by accident while the neighbour is alive, so that both peers will
        connect again at once.
        """
        return bool(link.get("lost")) and self._local.overlay.members.is_live(link["peer"])

    def on_note(self, peer: str, note: Note) -> None:
        """Handle a neighbour's note about this job. Raises WireError if it is invalid."""
        local = self._local
        run = self._supervisor.current
        is_blocked = local.trust.blocks(peer)
        is_partner = not local.ignores(peer)
        now = trio.current_time()
        match note:
            case JobState() | JobRequest() | JobOffer():
                if not is_blocked:
                    self._spreader.on_note(peer, note)
            case TrainState():
                self._check_round(note)
                local.greeted_by.add(peer)
                has_restarted = local.view.on_state(peer, note, now)
                if has_restarted:
                    for exchange in self.exchanges:
                        exchange.on_restarted(peer)
            case Shared():
                local.view.on_shared(peer, note)
            case Notice() | NoticePage():
                if not is_blocked:
                    try:
                        self._notices.on_note(peer, note)
                    finally:  # a batch of notices may have a valid order before a forged notice
                        self._orders.obey()
                return  # no need to wake the waiting tasks: `Notices` does that if a notice is new
            case NoticeOffer():
                if not is_blocked:
                    self._notices.on_offer(peer, note)
                return
            case NoticeRequest():
                self._notices.on_request(peer, note)
                return
            case MergeStep() | Fetched():
                if isinstance(note, MergeStep):
                    local.view.on_merging(peer, note)
                if is_partner and run is not None and note.run == run.run:
                    run.merging.on_note(peer, note)
            case InJob():
                # `daemon.catalogue` has unwrapped the note already, so this is a nested envelope.
                pass
            case _:  # all other notes are for the exchange
                is_relevant = self._update_view(peer, note, now)
                if is_relevant and is_partner and run is not None and note.run == run.run:
                    run.exchange.on_note(peer, note)
                local.touch_round()
                return
        local.touch()

    @property
    def exchanges(self) -> Exchanges:
        """The exchanges of the current run."""
        run = self._supervisor.current
        return () if run is None else run.exchanges

    def _update_view(self, peer: str, note: Note, now: float) -> bool:
        """Record a neighbour's note about a round. Returns whether the run may need it."""
        view = self._local.view
        if isinstance(note, Passed):
            view.on_passed(peer, note)
        if isinstance(note, Conditions):
            view.on_conditions(peer, note)
        if isinstance(note, InHistory):
            view.on_history(peer, note)
        if not isinstance(note, Announce):
            return True
        self._check_round(note)
        # The neighbour has planned an earlier exchange, and now skips it. Refuse the note, or this
        # peer would jump to the announced round.
        if view.skips_planned_round(peer, note):
            self._local.trust.refuse(
                peer, WRONG_ROUND, f"round {note.round} is announced too early"
            )
            return False
        try:
            return view.on_announce(peer, note, now)
        except DuplicateAnnouncement as error:
            self._local.trust.refuse(peer, DUPLICATE, str(error))
            return False

    def _check_round(self, note: TrainState | Announce) -> None:
        """Raise WireError for a round beyond the job's last one, which peers must not follow."""
        posted = self._spreader.board.posted
        if posted is None or note.run != posted.run:
            return
        if note.round > posted.job.training.rounds:
            raise WireError(f"round {note.round} of {posted.job.training.rounds}")

    async def follow_sites(self) -> None:
        """Follow the changes of a closed study's sites, until cancelled.

        A neighbour can become a site by a new certificate, or by a new version of the study. It has
        got no earlier messages about the run, so it is greeted like a new neighbour.
        """
        local = self._local
        was_outside = local.is_outside  # whether this peer is none of the sites
        while True:
            local.closed_group.limit_graph()  # only the sites are in the mixing graph
            # These members were refused messages, and may get them now.
            admitted = local.gate.newly_admitted()
            for peer in admitted & local.overlay.links.keys():
                self.linked(peer)
            if local.is_outside != was_outside:
                was_outside = local.is_outside
                self._supervisor.restart()
            elif admitted:
                local.touch()
            with trio.move_on_after(POLL_S if local.closed_group.is_closed else math.inf):
                await local.news()

    def linked(self, peer: str) -> None:
        """Tell a new neighbour the current job and the notices, and then greet it.

        The greeting comes last. When it arrives, the neighbour has got its own earlier notices
        back, which show whether it was restored from a snapshot (`daemon.snapshots`).
        """
        self._spreader.on_linked(peer)
        self._notices.on_linked(peer)
        self._local.view.on_linked(peer)
        self._local.send(peer, self._local.train_state())
        for exchange in self.exchanges:
            exchange.on_linked(peer)
