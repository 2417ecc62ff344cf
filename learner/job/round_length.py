"""Computes a round's steps and batch size, if the job asks for `training.passes` (epochs) over the
records of all sites.

All sites take the same steps with the same batches, so that none drifts further than another. The
constants come from tables of 150 to 75,000 rows (docs/measurements.md). No torch.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Protocol

# A batch is this share of an average site's records, up to USUAL_BATCH: beyond that, more steps
# help more than larger batches.
BATCH_SHARE = 1 / 50
USUAL_BATCH = 256
# Between two exchanges a model drifts to its site's records, and neighbours wait for it. So with
# millions of records first the batch grows, and then the passes get fewer.
MAX_STEPS = 200
MAX_BATCH = 1024


class Training(Protocol):
    """These settings of a job's section `training`."""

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
    """Compute the length for `sites` sites with `records` training records together. The job's
    `local_steps` and `batch_size` are the minimum, and are used unchanged without `passes`."""
    if not training.passes:
        return Length(training.local_steps, training.batch_size)
    of_site = records / sites
    of_round = training.passes * of_site / training.rounds
    usual = min(USUAL_BATCH, int(BATCH_SHARE * of_site))
    batch = max(training.batch_size, usual, min(MAX_BATCH, int(of_round / MAX_STEPS)))
    return Length(max(training.local_steps, min(MAX_STEPS, math.ceil(of_round / batch))), batch)
