"""Selects the exchange of a job: sync gossip, with or without a plan, async gossip, or secure
aggregation.

An exchange is the part of a round that sends and receives models (`exchange.interface`).
"""

from __future__ import annotations

import functools
import pkgutil
from typing import TYPE_CHECKING

from learner.job.plans import may_have_plan
from learner.job.settings import Job

if TYPE_CHECKING:
    from daemon.job.exchange.interface import Exchange

# By name, so that a daemon loads only the exchanges of its jobs. The keys are `training.mode`.
EXCHANGES = {
    "sync": "daemon.job.exchange.rounds:RoundExchange",
    "async": "daemon.job.exchange.async_rounds:AsyncExchange",
}
SECURE_EXCHANGE = "daemon.job.sums.exchange:SumExchange"
PLANNED_EXCHANGE = "daemon.job.exchange.planned:PlannedExchange"

_class_named = functools.cache(pkgutil.resolve_name)


def exchange_of(job: Job) -> type[Exchange]:
    """The class of a job's exchange."""
    name = SECURE_EXCHANGE if job.privacy.secure_aggregation else EXCHANGES[job.training.mode]
    if may_have_plan(job):
        name = PLANNED_EXCHANGE
    exchange: type[Exchange] = _class_named(name)
    return exchange
