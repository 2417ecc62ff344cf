"""The types for the regression that a study fits on the records of all its sites.

A term is one coefficient. Results that gossipd 0.3.0 has computed lack the optional keys.
"""

from typing import Annotated, NotRequired, TypedDict


class RegressionTerm(TypedDict):
    """A coefficient, for one `unit` or against a `reference`."""

    term: Annotated[str, "its name: COLUMN, COLUMN=VALUE or intercept"]
    estimate: Annotated[float, "the coefficient"]
    standard_error: Annotated[float, "of the coefficient"]
    low: Annotated[float, "the lower end of its 95 % interval"]
    high: Annotated[float, "the upper end of its 95 % interval"]
    p: Annotated[float, "its p-value"]
    ratio: Annotated[float | None, "its exponential: the odds, rate or hazard ratio"]
    ratio_low: Annotated[float | None, "the lower end of its 95 % interval"]
    ratio_high: Annotated[float | None, "the upper end of its 95 % interval"]
    unit: Annotated[str, "of a column with numbers, or ''"]
    reference: Annotated[str, "the value with which it compares, or ''"]
    degrees_of_freedom: NotRequired[Annotated[int | None, "null unless the t distribution is used"]]
    variance_factor: NotRequired[Annotated[float, "for few clusters; `standard_error` includes it"]]


class RiskInterval(TypedDict):
    """A risk, or a ratio or difference of two, with its 95 % interval."""

    value: Annotated[float, "the figure"]
    low: Annotated[float, "the lower end"]
    high: Annotated[float, "the upper end"]


class StudyArm(TypedDict):
    """The outcomes of the records with one value of the compared column."""

    value: Annotated[str, "that value"]
    records: Annotated[int, "how many records have it"]
    events: Annotated[int | None, "how many events they have"]
    exposure: Annotated[float | None, "the sum of their exposures, in that column's unit"]
    mean: Annotated[float | None, "of the outcome, per record or per unit of exposure"]
    risk: Annotated[RiskInterval | None, "the share with the event, 0 to 1"]
    risk_ratio: Annotated[RiskInterval | None, "against the reference"]
    risk_difference: Annotated[RiskInterval | None, "against the reference"]


class ArmComparison(TypedDict):
    """The arms without adjustment, on the regression's records."""

    column: Annotated[str, "the compared column"]
    reference: Annotated[str, "the arm with which the others are compared"]
    terms: Annotated[dict[str, str], "the name of each other arm's term"]
    adjusted_for: Annotated[list[str], "the regression's other columns"]
    arms: Annotated[list[StudyArm], "the reference first; none if withheld"]
    crude: Annotated[list[RegressionTerm], "the coefficients without other columns"]
    is_crude_firth: Annotated[bool, "whether these have Firth's correction"]


class RegressionFit(TypedDict):
    """How a regression was fitted."""

    kind: Annotated[str, "logistic, linear, poisson or cox"]
    outcome: Annotated[str, "the column that it explains"]
    records: Annotated[int, "how many complete records it has"]
    left_out: Annotated[int, "how many records are left out"]
    site_effects: Annotated[bool, "whether sites have their own level of the outcome"]
    errors: Annotated[str, "the kind of standard errors: model, robust or clustered"]
    is_firth: Annotated[bool, "whether it has Firth's correction"]
    not_estimated: Annotated[dict[str, str], "why a term has no estimate, by its name"]
    failure: Annotated[str, "why no term has one, or ''"]
    events: NotRequired[Annotated[int | None, "how many events a logistic or Cox regression has"]]
    event: NotRequired[Annotated[str, "what counts as one, such as status=dead"]]
    time: NotRequired[Annotated[str, "the column of times, or ''"]]
    entry: NotRequired[Annotated[str, "the column with the times of entry, or ''"]]
    exposure: NotRequired[Annotated[str, "the column of exposures, or ''"]]
    likely_follow_up: NotRequired[
        Annotated[str, "a column that looks like an entry or exposure, or ''"]
    ]
    shared_intercept: NotRequired[Annotated[list[str], "the sites without an effect of their own"]]
    comparison: NotRequired[Annotated[ArmComparison | None, "null unless the study compares arms"]]
