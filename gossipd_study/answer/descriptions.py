"""Table 1 and the survival curves of a study's answer, as plain data."""

from __future__ import annotations

from dataclasses import dataclass, field

from learner.protocol.totals import MINIMAL_WITHHOLDING

# Measurements seldom have more significant digits; phone, case and insurance numbers do.
MAX_EXACT_DIGITS = 5
ROUNDED_DIGITS = 4  # of a quartile of longer numbers, which so loses at least two digits
SUMMARY_DIGITS = 14  # of means and deviations, which need only exact sums
FULL_DIGITS = 8  # of other figures, so that all sites agree although their exp and log differ
COARSE_DIGITS = 2  # of a figure whose further digits would reveal a withheld count
ABOUT = "≈"  # begins a figure that is coarser than its digits suggest
SINCE_0_5 = {"since": MINIMAL_WITHHOLDING}  # marks a field for `stored.as_json`


@dataclass(frozen=True, slots=True)
class Summary:
    """The mean and the spread of a column's numbers. Dates count in days from 2000."""

    mean: float
    deviation: float
    lower_quartile: float
    median: float
    upper_quartile: float
    decimals: int | None = None  # if mean and deviation are rounded: to these; -1 is to tens
    is_single: bool = field(default=False, metadata=SINCE_0_5)  # one number: it has no deviation


@dataclass(frozen=True, slots=True)
class Count:
    """The rows that have a `value`, in each of the table's groups."""

    value: str
    rows: list[int | None]


@dataclass(frozen=True, slots=True)
class Merged:
    """The rows that have any of several `values`, of which some counts are withheld."""

    values: list[str]
    has_missing: bool  # whether the rows without a value are among them
    rows: list[int | None]


@dataclass(frozen=True, slots=True)
class Described:
    """A column in Table 1: `counts` of its values, or `summaries` of its numbers."""

    column: str
    unit: str
    missing: list[int | None]
    counts: list[Count] = field(default_factory=list)
    summaries: list[Summary | None] = field(default_factory=list)
    test: str = ""
    p: float | None = None
    has_rounded_quartiles: bool = False  # to at most ROUNDED_DIGITS
    p_digits: int = FULL_DIGITS  # the significant digits to which p is rounded
    merged: list[Merged] = field(default_factory=list, metadata=SINCE_0_5)


@dataclass(frozen=True, slots=True)
class TableOne:
    """Table 1, with the size of each group in `records`."""

    outcome: str  # the column that forms the groups; the compared one, if the study has arms
    groups: list[str]  # first all rows, then the values of that column
    records: list[int]
    columns: list[Described]


@dataclass(frozen=True, slots=True)
class Point:
    """The share without the event after `time`, with its 95 % interval."""

    time: float
    at_risk: int | None  # the rows that were followed until `time` or longer
    survival: float | None = None
    low: float | None = None
    high: float | None = None


@dataclass(frozen=True, slots=True)
class Curve:
    """The Kaplan-Meier curve of the rows that have a `value`."""

    value: str
    records: int | None
    events: int | None
    median: float | None
    points: list[Point]
    is_median_withheld: bool = False  # else a median of None is not reached
    median_low: float | None = None  # of its 95 % interval; None as for the median
    median_high: float | None = None
    between: list[Point] = field(default_factory=list)  # further points, for drawing
    digits: int = FULL_DIGITS  # the significant digits to which its shares are rounded


@dataclass(frozen=True, slots=True)
class LogRank:
    """A log-rank test."""

    chi_square: float
    degrees_of_freedom: int
    p: float


@dataclass(frozen=True, slots=True)
class FollowUp:
    """The median follow-up of all curves' rows, by the reverse Kaplan-Meier method."""

    median: float | None
    is_withheld: bool = False  # else a median of None is not reached
    at_least: float | None = None  # a regular time of the curves, if the median is withheld


@dataclass(frozen=True, slots=True)
class Curves:
    """A study's survival curves, with their tests."""

    time: str  # the column with the times
    time_step: float
    by: str  # the column that has a curve for each value
    left_out: int | None  # the rows without a value in that column
    curves: list[Curve]
    log_rank: LogRank | None = None
    log_rank_within_sites: LogRank | None = None
    is_coarsened: bool = True  # otherwise the curves have a point at each of their steps
    # Whether rounding up to `time_step` has changed a time. None if a site ran 0.3.0.
    has_rounded_times: bool | None = None
    time_unit: str = field(default="", metadata=SINCE_0_5)
    event: str = field(default="", metadata=SINCE_0_5)  # such as "status=dead"
    follow_up: FollowUp | None = field(default=None, metadata=SINCE_0_5)
