"""Selects the exchange of a job: sync gossip, async gossip or secure aggregation.

An exchange is the part of a round that sends and receives models (`exchange.interface`).
"""

from __future__ import annotations

from daemon.job.exchange.async_rounds import AsyncExchange
from daemon.job.exchange.interface import Exchange
from daemon.job.exchange.rounds import RoundExchange
from daemon.job.sums.exchange import SumExchange
from learner.job.settings import Job

# By `training.mode`.
EXCHANGES: dict[str, type[Exchange]] = {"sync": RoundExchange, "async": AsyncExchange}


def exchange_of(job: Job) -> type[Exchange]:
    """The class of a job's exchange."""
    return SumExchange if job.privacy.secure_aggregation else EXCHANGES[job.training.mode]
