"""Selects a job's exchange: sync gossip, with or without a plan; async gossip; or secure sums."""

from __future__ import annotations

import functools
import pkgutil
from typing import TYPE_CHECKING

from learner.job.plans import may_have_plan
from learner.job.settings import Job

if TYPE_CHECKING:
    from daemon.job.exchange.interface import Exchange

# The classes are given by import path, so that a daemon imports only the exchanges that its jobs
# use. The keys are the values of the setting `training.mode`.
EXCHANGES = {
    "sync": "daemon.job.exchange.gossip.rounds:RoundExchange",
    "async": "daemon.job.exchange.async_gossip.rounds:AsyncExchange",
}
PLANNED_EXCHANGE = "daemon.job.exchange.plans.exchange:PlannedExchange"
SECURE_EXCHANGE = "daemon.job.exchange.sums.exchange:SumExchange"

_class_named = functools.cache(pkgutil.resolve_name)


def exchange_of(job: Job) -> type[Exchange]:
    """Import and return the exchange class for a job."""
    if job.privacy.secure_aggregation:
        name = SECURE_EXCHANGE
    elif may_have_plan(job):
        name = PLANNED_EXCHANGE
    else:
        name = EXCHANGES[job.training.mode]
    exchange: type[Exchange] = _class_named(name)
    return exchange
