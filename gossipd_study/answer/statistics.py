"""A study's statistics as plain data, and what their totals reveal (docs/statistics.md).

All sites have the same. None stands for a figure that is withheld or does not exist.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from gossipd_study.answer.descriptions import Curves, TableOne
from learner.job.analysis import why_too_many_terms

if TYPE_CHECKING:
    from learner.job.settings import Job

# The title of a regression, and that of its main figure.
KINDS = {
    "logistic": ("Logistic", "odds ratio"),
    "linear": ("Linear", "difference"),
    "poisson": ("Poisson", "rate ratio"),
    "cox": ("Cox", "hazard ratio"),
}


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
    degrees_of_freedom: int | None = None  # if the interval and the test use the t distribution
    variance_factor: float = 1.0  # for few clusters; `standard_error` includes it


@dataclass(frozen=True, slots=True)
class Interval:
    """A figure with its 95 % interval."""

    value: float
    low: float
    high: float


@dataclass(frozen=True, slots=True)
class Arm:
    """The outcomes of a regression's records that have one `value` of the compared column."""

    value: str
    records: int
    events: int | None = None
    exposure: float | None = None
    mean: float | None = None  # of the outcome, per record or per unit of exposure
    risk: Interval | None = None
    risk_ratio: Interval | None = None  # these two are against the reference
    risk_difference: Interval | None = None


@dataclass(frozen=True, slots=True)
class Comparison:
    """The arms of a `column` without adjustment, on the same records as the regression."""

    column: str
    reference: str
    terms: dict[str, str]  # the name of each other arm's term
    adjusted_for: list[str]  # the regression's other columns
    arms: list[Arm] = field(default_factory=list)  # the reference first; none if withheld
    crude: list[Term] = field(default_factory=list)
    is_crude_firth: bool = False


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
    # Answers of 0.3.0 lack the following.
    event: str = ""  # of a logistic or Cox regression, such as "status=dead"
    time: str = ""  # this and the next three are names of columns
    entry: str = ""
    exposure: str = ""
    likely_follow_up: str = ""  # looks like an entry or exposure, which the job does not have
    shared_intercept: list[str] = field(default_factory=list)  # sites, despite `site_effects`
    comparison: Comparison | None = None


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
    are_parts_checked: bool = False  # see `gossipd_study.statistics.disclosure`; not beside 0.3.0
    asked_least_records: int = 0  # the job's statistics.least_records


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
    "Table 1 reveals counts, sums and sums of squares by {by}. The search for quartiles reveals"
    " a histogram, and single patients' exact numbers near each quartile."
)
OF_REGRESSION = (
    "The regression reveals sums of its columns and of their products, and so small counts of two"
    " values together."
)
OF_INCOMPLETE_ROWS = "Its totals can show a few rows that are left out, or that have a rare value."
OF_IDLE_SITES = "If it goes on without your rows, the difference can show your site's sums."
OF_ARMS = "It reveals the outcomes by {column}."
OF_SITE_EFFECTS = (
    "Site effects reveal your site's level of the outcome, unless few records have or lack it, and"
    " can reveal your mean of each column, and that your site is small."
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
        sentences.append(OF_TABLE_ONE.format(by=asked.compare or "outcome"))
    if asked.regression != "none":
        sentences.append(OF_REGRESSION)
        if warning := why_too_many_terms(job):
            sentences.append(f"However, {warning.text}.")
        if asked.compare:
            sentences.append(OF_ARMS.format(column=asked.compare))
        if is_masked or not job.study.closed:
            sentences.append(OF_INCOMPLETE_ROWS)
        if not job.privacy.secure_aggregation:
            sentences.append(OF_IDLE_SITES)
        if asked.site_effects and asked.regression != "cox":
            sentences.append(OF_SITE_EFFECTS)
    if asked.curves:
        step = f" in steps of {asked.time_step:g}" if asked.time_step else ""
        column = asked.curves_by or asked.compare
        by = f", by {column}" if column else ""
        sentences.append(OF_CURVES.format(step=step, by=by))
    return sentences
