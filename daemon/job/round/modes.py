"""Selects the class that exchanges models for a job.

An *exchange* is the part of a training round that sends and receives models
(`daemon.job.exchange.interface`). There are four kinds:
- sync gossip, in which each round waits for the neighbours' models;
- sync gossip with a *plan*, which compresses the models for slow connections;
- async gossip, in which no peer waits;
- secure aggregation, in which peers learn only the sum of their updates.
"""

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
    "sync": "daemon.job.exchange.rounds:RoundExchange",
    "async": "daemon.job.exchange.async_rounds:AsyncExchange",
}
SECURE_EXCHANGE = "daemon.job.sums.exchange:SumExchange"
PLANNED_EXCHANGE = "daemon.job.exchange.planned:PlannedExchange"

_class_named = functools.cache(pkgutil.resolve_name)


def exchange_of(job: Job) -> type[Exchange]:
    """Import and return the exchange class for a job."""
    import_path = (
        SECURE_EXCHANGE if job.privacy.secure_aggregation else EXCHANGES[job.training.mode]
    )
    # Whether the job really uses a plan is decided later. Without a plan, this class behaves like
    # plain sync gossip.
    if may_have_plan(job):
        import_path = PLANNED_EXCHANGE
    exchange: type[Exchange] = _class_named(import_path)
    return exchange
