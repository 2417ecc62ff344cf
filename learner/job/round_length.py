"""Computes a round's steps and batch size from `training.passes`, the epochs over all records.

All peers take the same number of steps with the same batch size, so that none drifts further
towards its own data than another. The constants were measured on tables of 150 to 75,000 rows
(docs/measurements/built-in-jobs.md).
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Protocol

# A batch is this fraction of an average peer's records, but at most USUAL_BATCH. Beyond that size,
# more steps help more than larger batches.
BATCH_SHARE = 1 / 50
USUAL_BATCH = 256
# Between two exchanges, a model drifts towards its peer's records, and the neighbours wait for it.
# So the steps of a round are limited. With millions of records, the batch first grows up to
# MAX_BATCH; after that, fewer passes are made than the job asks for.
MAX_STEPS = 200
MAX_BATCH = 1024


class Training(Protocol):
    """The settings of a job's section `training` that this module reads."""

    @property
    def passes(self) -> int: ...
    @property
    def rounds(self) -> int: ...
    @property
    def local_steps(self) -> int: ...
    @property
    def batch_size(self) -> int: ...


@dataclass(frozen=True, slots=True)
class Length:
    """A round has `steps` batches of `batch` records."""

    steps: int
    batch: int


def round_length(training: Training, records: int, sites: int) -> Length:
    """Compute a round's length for `sites` peers that have `records` training records together. The
    job's `local_steps` and `batch_size` are lower bounds.
    """
    if not training.passes:
        return Length(training.local_steps, training.batch_size)
    records_per_site = records / sites
    records_per_round = training.passes * records_per_site / training.rounds
    usual_batch = min(USUAL_BATCH, int(BATCH_SHARE * records_per_site))
    batch = max(
        training.batch_size, usual_batch, min(MAX_BATCH, int(records_per_round / MAX_STEPS))
    )
    return Length(
        max(training.local_steps, min(MAX_STEPS, math.ceil(records_per_round / batch))), batch
    )
