"""A study's statistics as plain data (docs/studies/statistics.md)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from gossipd_study.answer.descriptions import Curves, TableOne

# The title of a regression, and that of its main figure.
KINDS = {
    "logistic": ("Logistic", "odds ratio"),
    "linear": ("Linear", "difference"),
    "poisson": ("Poisson", "rate ratio"),
    "cox": ("Cox", "hazard ratio"),
}


@dataclass(frozen=True, slots=True)
class Term:
    """A coefficient for one `unit`, or against a `reference`, with its 95 % interval."""

    term: str
    estimate: float
    standard_error: float
    low: float
    high: float
    p: float
    ratio: float | None = None  # of odds, rates or hazards: the exponential of `estimate`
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
    """How a regression was fitted."""

    kind: str
    outcome: str
    records: int  # the complete ones, which it uses
    left_out: int
    site_effects: bool
    errors: str  # the kind of standard errors: model, robust or clustered
    is_firth: bool = False
    not_estimated: dict[str, str] = field(default_factory=dict)  # the reason, by term
    failure: str = ""  # why no term was estimated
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
    """The statistics in a study's answer."""

    records: int  # those that have an outcome
    without_outcome: int
    least_records: int  # the highest of all sites
    table_one: TableOne | None = None
    regression: list[Term] = field(default_factory=list)
    regression_fit: RegressionFit | None = None
    curves: Curves | None = None
    notes: list[str] = field(default_factory=list)
    page_wording: dict[str, str] = field(default_factory=dict)  # see `stored`
    are_parts_checked: bool = False  # see `statistics.disclosure`; false if a site ran 0.3.0
    asked_least_records: int = 0  # the job's statistics.least_records


def is_of_column(term: str, fit: Mapping[str, Any], sites: Sequence[str]) -> bool:
    """Whether a term is neither the intercept nor a site's effect. `fit` is given as JSON."""
    is_site = fit["site_effects"] and term in (f"site={site}" for site in sites)
    return term != "intercept" and not is_site
