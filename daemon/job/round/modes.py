"""Selects a job's exchange: sync gossip, async gossip or secure aggregation."""

from __future__ import annotations

import functools
import pkgutil
from typing import TYPE_CHECKING

from learner.job.settings import Job

if TYPE_CHECKING:
    from daemon.job.exchange.interface import Exchange

# The classes are given by import path, so that a daemon imports only the exchanges that its jobs
# use. The keys are the values of the setting `training.mode`.
EXCHANGES = {
    "sync": "daemon.job.exchange.gossip.rounds:RoundExchange",
    "async": "daemon.job.exchange.async_gossip.rounds:AsyncExchange",
}
SECURE_EXCHANGE = "daemon.job.exchange.sums.exchange:SumExchange"

_class_named = functools.cache(pkgutil.resolve_name)


def exchange_of(job: Job) -> type[Exchange]:
    """Import and return the exchange class for a job."""
    is_secure = job.privacy.secure_aggregation
    exchange: type[Exchange] = _class_named(
        SECURE_EXCHANGE if is_secure else EXCHANGES[job.training.mode]
    )
    return exchange
