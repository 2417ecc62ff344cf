"""The figures that a site shows to all members, as the JSON of a notice.

A stored notice of an early release has a `Result` without its `main`.
"""

from __future__ import annotations

import math
from typing import Annotated, Literal

import msgspec

from gossipd_study.site_figures.site_mean import Estimate


class Figure(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A mean over held-out records, with half of its 95 % interval; None if it is not known."""

    mean: float
    error: float | None = None

    def __post_init__(self) -> None:
        if not math.isfinite(self.mean + (self.error or 0.0)):
            raise ValueError("not a finite number")


class Main(msgspec.Struct, frozen=True):
    """The task's main figure of those models that were not chosen on the held-out records."""

    metric: Annotated[str, msgspec.Meta(pattern=r"\A[a-z0-9_]{1,40}\Z")]
    groups: Annotated[int, msgspec.Meta(ge=0, lt=2**53)]
    is_common: bool = False  # whether other sites may hold out the same records
    constant: Estimate | None = None
    alone: Estimate | None = None
    last: Estimate | None = None
    at_home: Estimate | None = None
    gain: Estimate | None = None  # paired: both models are evaluated on the same records


class Result(msgspec.Struct, frozen=True):
    """A site's figures after `round`."""

    figure: Literal["accuracy", "loss"]
    records: int  # 0 for a script that gives no outputs
    round: int
    alone: Figure
    together: Figure | None = None  # of the joint model
    at_home: Figure | None = None
    main: Main | None = None

    def __post_init__(self) -> None:
        if not (0 <= self.records < 2**53 and 0 <= self.round < 2**53):
            raise ValueError("number out of range")

    @property
    def is_too_good(self) -> bool:
        """Whether they are of an earlier release, which chose its models on the same records."""
        return self.main is None and self.records > 0
