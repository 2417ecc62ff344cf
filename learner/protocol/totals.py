"""The learner's commands for a study, which computes its answer from totals over all sites."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True, slots=True)
class ReadRows:
    """In place of Configure, for a job without a model. Answered by RowsRead."""

    job: str
    source: str
    own: dict[str, Any]


@dataclass(frozen=True, slots=True)
class RowsRead:
    """The table fits the job."""


@dataclass(frozen=True, slots=True)
class Compute:
    """Begin the study's answer, for this `computation.Group`. Answered by Computed."""

    sites: tuple[str, ...]
    own: int
    least_records: int
    checks_parts: bool = True
    earlier_tables: tuple[tuple[int, ...], ...] = ()


@dataclass(frozen=True, slots=True)
class TakeTotal:
    """Payload: int64 [n], the total of the last terms. Answered by Computed."""


@dataclass(frozen=True, slots=True)
class Computed:
    """The `answer` as JSON; until then '', with the next terms as payload, int64 [n]."""

    answer: str = ""
