"""The types for Table 1 and the survival curves, which cover the records of all sites of a study.

A number is null if it does not exist, or if it is withheld by the threshold for small cells.
"""

from typing import Annotated, NotRequired, TypedDict


class NumberSummary(TypedDict):
    """The numbers of a column, in its unit. Dates count in days from 2000."""

    mean: Annotated[float, "their mean"]
    deviation: Annotated[float, "their standard deviation"]
    lower_quartile: Annotated[float, "the 25th percentile"]
    median: Annotated[float, "the 50th percentile"]
    upper_quartile: Annotated[float, "the 75th percentile"]
    decimals: NotRequired[
        Annotated[int | None, "to which mean and deviation are rounded; -1 is to tens"]
    ]
    is_single: NotRequired[Annotated[bool, "whether it is one number, which has no deviation"]]


class ValueCount(TypedDict):
    """How often a column has one value."""

    value: Annotated[str, "the value"]
    rows: Annotated[list[int | None], "the rows in each group; null if withheld"]


class MergedCount(TypedDict):
    """How often a column has any of several values, some of whose own counts are withheld."""

    values: Annotated[list[str], "the values"]
    has_missing: Annotated[bool, "whether the rows without a value are counted too"]
    rows: Annotated[list[int | None], "the rows in each group; null if withheld"]


class DescribedColumn(TypedDict):
    """A column in Table 1."""

    column: Annotated[str, "its name"]
    unit: Annotated[str, "its unit, or ''"]
    missing: Annotated[list[int | None], "the rows without a value in each group; null if withheld"]
    counts: Annotated[list[ValueCount], "of a column with categories"]
    summaries: Annotated[
        list[NumberSummary | None], "of a column with numbers, for each group; null if withheld"
    ]
    test: Annotated[str, "the name of the test between the groups, or ''"]
    p: Annotated[float | None, "its p-value"]
    has_rounded_quartiles: NotRequired[Annotated[bool, "whether quartiles have lost digits"]]
    p_digits: NotRequired[Annotated[int, "the significant digits of `p`"]]
    merged: NotRequired[Annotated[list[MergedCount], "the sums of withheld `counts`"]]


class TableOne(TypedDict):
    """The records of all sites, described by group."""

    outcome: Annotated[str, "the column whose values make the groups"]
    groups: Annotated[list[str], "their names; the first is all rows"]
    records: Annotated[list[int], "the rows in each group"]
    columns: Annotated[list[DescribedColumn], "the described columns"]


class SurvivalPoint(TypedDict):
    """A point of a Kaplan-Meier curve. Null: withheld, or there is no such figure."""

    time: Annotated[float, "in the unit of the column of times"]
    at_risk: Annotated[int | None, "the rows that were followed so long or longer"]
    survival: Annotated[float | None, "the share without the event, 0 to 1"]
    low: Annotated[float | None, "the lower end of its 95 % interval"]
    high: Annotated[float | None, "the upper end of its 95 % interval"]


class SurvivalCurve(TypedDict):
    """The Kaplan-Meier curve of one group."""

    value: Annotated[str, "the group's value"]
    records: Annotated[int | None, "its rows; null if withheld"]
    events: Annotated[int | None, "its events; null if withheld"]
    median: Annotated[float | None, "its median survival; null if not reached or withheld"]
    points: Annotated[list[SurvivalPoint], "for a table"]
    is_median_withheld: NotRequired[Annotated[bool, "whether a median of null is withheld"]]
    median_low: NotRequired[Annotated[float | None, "the lower end of its 95 % interval"]]
    median_high: NotRequired[Annotated[float | None, "the upper end of its 95 % interval"]]
    between: NotRequired[Annotated[list[SurvivalPoint], "further points, for drawing"]]
    digits: NotRequired[Annotated[int, "the significant digits of its shares"]]


class LogRankTest(TypedDict):
    """A test of whether curves differ."""

    chi_square: Annotated[float, "its statistic"]
    degrees_of_freedom: Annotated[int, "of the statistic"]
    p: Annotated[float, "its p-value"]


class MedianFollowUp(TypedDict):
    """The median follow-up of all curves' records, by the reverse Kaplan-Meier method."""

    median: Annotated[float | None, "in the unit of the times; null if not reached or withheld"]
    is_withheld: Annotated[bool, "whether a median of null is withheld"]
    at_least: Annotated[float | None, "a lower bound, if it is withheld"]


class SurvivalCurves(TypedDict):
    """The Kaplan-Meier curves of all sites' records."""

    time: Annotated[str, "the column of times"]
    time_step: Annotated[float, "times are rounded up to multiples of this, in their unit"]
    by: Annotated[str, "the column whose values make the groups, or ''"]
    left_out: Annotated[int | None, "the rows without such a value; null if withheld"]
    curves: Annotated[list[SurvivalCurve], "one for each group"]
    log_rank: Annotated[LogRankTest | None, "over all records"]
    log_rank_within_sites: Annotated[LogRankTest | None, "stratified by site"]
    is_coarsened: NotRequired[
        Annotated[bool, "whether the curves lack a point at some of their steps"]
    ]
    has_rounded_times: NotRequired[
        Annotated[bool | None, "whether `time_step` has changed a time; null if unknown"]
    ]
    time_unit: NotRequired[Annotated[str, "the unit of the times, or ''"]]
    event: NotRequired[Annotated[str, "the event, such as 'status=dead'"]]
    follow_up: NotRequired[Annotated[MedianFollowUp | None, "null if there are no curves"]]
