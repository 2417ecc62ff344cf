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
# Measurements seldom have more significant digits; phone, case and insurance numbers do.
MAX_EXACT_DIGITS = 5
ROUNDED_DIGITS = 4  # of a quartile of longer numbers, which so loses at least two digits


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
    has_rounded_quartiles: bool = False  # to ROUNDED_DIGITS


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
    are_parts_checked: bool = False  # see `learner.statistics.disclosure`; not beside 0.3.0


def is_of_column(term: str, fit: Mapping[str, Any], sites: Sequence[str]) -> bool:
    """Whether a term is neither the intercept nor a site's effect. `fit` is given as JSON."""
    is_site = fit["site_effects"] and term in (f"site={site}" for site in sites)
    return term != "intercept" and not is_site


IN_GENERAL = (
    "The statistics use all your rows. They get coarser where a site could subtract its own part"
    " and be left with a few records. The others learn where that is so, your limit for small"
    " counts, numbers of missing values, which columns have extreme numbers, and the names of your"
    " frequent values."
)
BESIDE_OLD_SITES = "If a site runs gossipd 0.3.0, they cannot get coarser: {consequence}."
OF_TABLE_ONE = (
    "Table 1 reveals counts, sums and sums of squares by outcome. The search for quartiles reveals"
    " a histogram, and single patients' exact numbers near each quartile."
)
OF_REGRESSION = (
    "The regression reveals sums of its columns and of their products, and so small counts of two"
    " values together."
)
OF_INCOMPLETE_ROWS = "Its totals can show a few rows that are left out, or that have a rare value."
OF_IDLE_SITES = "If it goes on without your rows, the difference shows your site's sums."
OF_SITE_EFFECTS = (
    "Site effects reveal your site's level of the outcome, unless few records have or lack it, and"
    " can reveal your mean of each column."
)
OF_CURVES = (
    "The curves reveal the time of every event{step}, and the number at risk then{by}. If only one"
    " other site has events, it knows which are yours."
)


def revealed(job: Job) -> list[str]:
    """For the approval: what the totals of the job's statistics show to the other sites."""
    if not job.has_statistics:
        return []
    asked = job.statistics
    sentences = [IN_GENERAL]
    is_masked = len(job.study.expected) > 2
    if not job.study.closed:
        consequence = "only the masks protect you" if is_masked else "your site then stops instead"
        sentences.append(BESIDE_OLD_SITES.format(consequence=consequence))
    if asked.table_one:
        sentences.append(OF_TABLE_ONE)
    if asked.regression != "none":
        sentences.append(OF_REGRESSION)
        if is_masked or not job.study.closed:
            sentences.append(OF_INCOMPLETE_ROWS)
        if not job.privacy.secure_aggregation:
            sentences.append(OF_IDLE_SITES)
        if asked.site_effects and asked.regression != "cox":
            sentences.append(OF_SITE_EFFECTS)
    if asked.curves:
        step = f" in steps of {asked.time_step:g}" if asked.time_step else ""
        by = f", by {asked.curves_by}" if asked.curves_by else ""
        sentences.append(OF_CURVES.format(step=step, by=by))
    return sentences
