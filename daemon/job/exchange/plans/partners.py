"""Finds the members with which a peer plans, and what keeps it from a history with them."""

from __future__ import annotations

import math

from daemon.job.exchange.gossip.rounds import RoundExchange
from daemon.job.exchange.plans.links_to_all import overdue_links
from daemon.job.exchange.plans.planner import Planner
from daemon.job.state.local_peer import LocalPeer
from overlay.identity.ids import short


class Partners:
    """A view of the neighbours as they are now. It has no state of its own."""

    def __init__(self, local: LocalPeer, planner: Planner, gossip: RoundExchange) -> None:
        self._local = local
        self._planner = planner
        self._gossip = gossip

    def training(self, lead: float = math.inf) -> list[str]:
        """List the linked members that train with this peer and are at most `lead` rounds away,
        unless their lines are too slow."""
        local = self._local
        linked = set(local.overlay.links)
        if not self._planner.is_with_all:
            linked &= local.overlay.graph.mixing(local.overlay.my_id, 0).keys()
        partners = local.view.partners(local.train_state(), linked, lead=lead)
        return [peer for peer in partners if not self._gossip.waits.is_slow(peer)]

    def near(self) -> list[str]:
        """List those whose rounds are near enough to plan with."""
        # A member that is out of step may be one turn behind, and this peer's view of its round may
        # be another turn old. So the limit is wider where turns can have a span.
        lead = self._gossip.lead
        return self.training(2 * lead + 1 if self._planner.is_with_all else lead)

    def unlinked(self) -> list[str]:
        """List the members that should be partners, and whose links are overdue."""
        return sorted(overdue_links(self._local)) if self._planner.is_with_all else []

    def is_any_blocked(self) -> bool:
        """Whether a neighbour has blocked one of this peer's partners. A joint model would give it
        that partner's changes."""
        blocked = self._local.view.blocked_by_others()
        return bool(blocked) and not blocked.isdisjoint(map(short, self.training()))
