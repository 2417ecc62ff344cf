"""What gossip reads of a run's plan (`daemon.job.exchange.plans.planner`)."""

from __future__ import annotations

from typing import Protocol

from gossipd.api.metrics import ExchangePlan
from learner.job.group_plan import Decision
from learner.job.plans import UNPLANNED, Turn


class GossipPlan(Protocol):
    """The current turn. `Planner` describes each member."""

    @property
    def turn(self) -> Turn: ...
    @property
    def exchange_round(self) -> int: ...
    @property
    def decision(self) -> Decision: ...
    @property
    def lead(self) -> int: ...
    @property
    def may_compress(self) -> bool: ...
    def is_ahead(self, peer: str) -> bool: ...
    def metrics(self) -> ExchangePlan | None: ...


class _NoPlan:
    """Turns of one round, whose messages are sent as they are."""

    turn = UNPLANNED
    exchange_round = 0
    decision = Decision()
    lead = 1
    may_compress = False

    def is_ahead(self, peer: str) -> bool:
        return False

    def metrics(self) -> None:
        return None


NO_PLAN = _NoPlan()
