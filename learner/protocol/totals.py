"""The messages by which the daemon and the learner compute a study's answer from totals.

The daemon sends `Compute`. The learner replies with `Computed`, which carries its first terms. The
daemons add up the terms, and each passes the total to its learner in `TakeTotal`. This repeats
until `Computed` has the answer.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

# The versions of the computation. Each has its own order and layout of totals, and its own keys in
# the answer. A study keeps the version with which it has begun: its stored totals are replayed in
# that layout, and totals of another layout could be subtracted from them. So the old versions serve
# only stored studies.
FIRST_TOTALS = 1  # release 0.3.0
CHECKED_PARTS = 2  # 0.4.0: the sites agree on coarser totals if one site adds few records
MINIMAL_WITHHOLDING = 3  # 0.5.0: only needed cells are withheld; bands; the median follow-up
TOTALS_VERSION = MINIMAL_WITHHOLDING


@dataclass(frozen=True, slots=True)
class ReadRows:
    """Load the table of a job without a model. Replaces `Configure`. Answered by `RowsRead`."""

    job: str  # the job as JSON
    source: str  # this peer's data source
    # The owner's settings for reading the table (`learner.job.columns.OwnTable`).
    own: dict[str, Any]


@dataclass(frozen=True, slots=True)
class RowsRead:
    """The learner has loaded the table, and it fits the job."""


@dataclass(frozen=True, slots=True)
class Compute:
    """Start to compute the answer (`gossipd_study.statistics.computation`)."""

    sites: tuple[str, ...]  # the names of all sites, in the same order at every site
    own: int  # this site's index in `sites`
    least_records: int  # the threshold for small cells
    version: int = TOTALS_VERSION
    # For each earlier Table 1 that this site has computed with other sites: its number of records,
    # and then the number for each outcome or arm.
    earlier_tables: tuple[tuple[int, ...], ...] = ()


@dataclass(frozen=True, slots=True)
class TakeTotal:
    """Continue the computation. Payload: the total of all sites' last terms, int64 [n]."""


@dataclass(frozen=True, slots=True)
class Computed:
    """The result of a step. Until there is an answer, the payload has the next terms, int64 [n]."""

    answer: str = ""  # JSON; empty while more totals are needed
