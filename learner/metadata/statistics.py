"""A study's statistics as plain data, and what their totals reveal (docs/statistics.md).

All sites have the same. None stands for a figure that is withheld or does not exist.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from learner.job.settings import Job

# The title of a regression, and that of its main figure.
KINDS = {
    "logistic": ("Logistic", "odds ratio"),
    "linear": ("Linear", "coefficient"),
    "poisson": ("Poisson", "rate ratio"),
    "cox": ("Cox", "hazard ratio"),
}


@dataclass(frozen=True, slots=True)
class Summary:
    """Of the numbers in a column. Dates count in days from 2000."""

    mean: float
    deviation: float
    lower_quartile: float
    median: float
    upper_quartile: float


@dataclass(frozen=True, slots=True)
class Count:
    """The rows that have a `value`, in each of the table's groups."""

    value: str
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


@dataclass(frozen=True, slots=True)
class TableOne:
    """The first of the `groups` is all rows; the others are the values of the `outcome`."""

    outcome: str
    groups: list[str]
    records: list[int]
    columns: list[Described]


@dataclass(frozen=True, slots=True)
class Term:
    """A coefficient for one `unit`, or against a `reference`, with its 95 % interval. The odds,
    rate or hazard `ratio` is its exponential."""

    term: str
    estimate: float
    standard_error: float
    low: float
    high: float
    p: float
    ratio: float | None = None
    ratio_low: float | None = None
    ratio_high: float | None = None
    unit: str = ""
    reference: str = ""


@dataclass(frozen=True, slots=True)
class RegressionFit:
    """How a regression was fitted, on so many complete `records`. `errors`: model, robust or
    clustered. `not_estimated` has the reason by term, and `failure` the one for all terms."""

    kind: str
    outcome: str
    records: int
    left_out: int
    site_effects: bool
    errors: str
    is_firth: bool = False
    not_estimated: dict[str, str] = field(default_factory=dict)
    failure: str = ""
    events: int | None = None  # among the records of a logistic or Cox regression


@dataclass(frozen=True, slots=True)
class Point:
    """The share without the event after `time`, with its 95 % interval."""

    time: float
    at_risk: int | None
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


@dataclass(frozen=True, slots=True)
class LogRank:
    """A log-rank test."""

    chi_square: float
    degrees_of_freedom: int
    p: float


@dataclass(frozen=True, slots=True)
class Curves:
    """Of the column `time`, `by` the values of another; rows without one are `left_out`."""

    time: str
    time_step: float
    by: str
    left_out: int | None
    curves: list[Curve]
    log_rank: LogRank | None = None
    log_rank_within_sites: LogRank | None = None


@dataclass(frozen=True, slots=True)
class StudyStatistics:
    """Of the `records` that have an outcome. `least_records` is the highest of all sites."""

    records: int
    without_outcome: int
    least_records: int
    table_one: TableOne | None = None
    regression: list[Term] = field(default_factory=list)
    regression_fit: RegressionFit | None = None
    curves: Curves | None = None
    notes: list[str] = field(default_factory=list)
    page_wording: dict[str, str] = field(default_factory=dict)  # see `learner.metadata.answer`


def is_of_column(term: str, fit: Mapping[str, Any], sites: Sequence[str]) -> bool:
    """Whether a term is neither the intercept nor a site's effect. `fit` is given as JSON."""
    is_site = fit["site_effects"] and term in (f"site={site}" for site in sites)
    return term != "intercept" and not is_site


IN_GENERAL = (
    "The statistics use all your rows. All sites see their totals, also the small counts that the"
    " results withhold. Totals of a column or value that only you have are your own figures. The"
    " others learn your limit for small counts (share.least_records), how many sites have extreme"
    " numbers in a column, and the name of each value that the job does not list"
    " if at least that many of your records have it."
)
OF_TABLE_ONE = (
    "Table 1 reveals, for each column and outcome: counts, sums, sums of squares, a coarse"
    " histogram, and the single numbers nearest to each quartile, without their site or row."
)
OF_REGRESSION = (
    "The regression reveals whether you have enough complete rows with different outcomes, and at"
    " each step weighted sums of its columns and of their products. These can tell the values of a"
    " row that alone has some value, or that alone is left out."
)
OF_IDLE_SITES = (
    "If you have no complete rows with different outcomes, the regression goes on without you, and"
    " the difference shows your site's sums and sums of squares. If only two sites are left, each"
    " can work out the other's."
)
OF_SITE_EFFECTS = (
    "Site effects reveal your site's adjusted level of the outcome and its standard error. The"
    " first site with enough rows also reveals its weighted mean of each term; among three sites,"
    " the others' means can follow from it."
)
OF_CURVES = (
    "The curves reveal the time of every event{step}, and the number at risk then{by}, without the"
    " site."
)


def revealed(job: Job) -> list[str]:
    """For the approval: what the totals of the job's statistics show to the other sites."""
    if not job.has_statistics:
        return []
    asked = job.statistics
    sentences = [IN_GENERAL]
    if asked.table_one:
        sentences.append(OF_TABLE_ONE)
    if asked.regression != "none":
        sentences.append(OF_REGRESSION)
        if not job.privacy.secure_aggregation:
            sentences.append(OF_IDLE_SITES)
        if asked.site_effects and asked.regression != "cox":
            sentences.append(OF_SITE_EFFECTS)
    if asked.curves:
        step = f" in steps of {asked.time_step:g}" if asked.time_step else ""
        by = f", by {asked.curves_by}" if asked.curves_by else ""
        sentences.append(OF_CURVES.format(step=step, by=by))
    return sentences
