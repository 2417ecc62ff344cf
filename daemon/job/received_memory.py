"""Chooses the memory into which the daemon receives a neighbour's blob.

A round's messages come again and again, so their memory is reused. A whole model comes once, and a
large one goes to the disk, so that a download does not raise the peak of a run's memory.
"""

from __future__ import annotations

from daemon.job.best.candidate_files import STREAM as CANDIDATE
from daemon.job.exchange.inbox import MODEL
from daemon.job.merging.exchange import STREAM as MERGE
from daemon.job.scripts.missed_runs import STREAM as EARLIER_RUN
from gossipd.system.scratch import Scratch
from learner.protocol.shared_memory import Pools, allocate_to_give
from learner.slices.events import STATE

DOWNLOADS = (MODEL, STATE, CANDIDATE, EARLIER_RUN, MERGE)  # the first words of their streams


def allocate_received(
    pools: Pools, scratch: Scratch, size_bytes: int, scope: str, stream: str
) -> memoryview:
    """The overlay's `Allocate`. Raises OSError without enough memory."""
    if stream.partition(" ")[0] in DOWNLOADS and scratch.prefers_file(size_bytes):
        return allocate_to_give(size_bytes, scratch)
    return pools.allocate(size_bytes, scope)
