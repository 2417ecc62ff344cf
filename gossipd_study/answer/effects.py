"""Words a regression's effects for the headline: their size, direction and interval.

An `answer` is the JSON of a study's answer with a fitted regression, perhaps stored by 0.3.0. A
direction is claimed only where the interval shows one.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import TYPE_CHECKING

from gossipd_study.answer.digits import fixed
from gossipd_study.answer.statistics import KINDS, is_of_column

if TYPE_CHECKING:
    from gossipd.api.regression import RegressionFit, RegressionTerm, StudyArm
    from gossipd.api.study import StudyAnswer


ARMS_ARE_SITES = "the arms cannot be told apart from the sites"  # why a term is not estimated
IGNORES_SITES = (
    "Crude figures mix the arms' effect with the sites', and their intervals are too narrow."
)
DEATH = ("dead", "death", "deceased", "died")
MAX_NAMED = 3  # terms or columns in a sentence
SIGNIFICANT = 0.05  # a p value below this goes with a 95 % interval that excludes no effect
MAX_DECIMALS = 8  # beyond these, a number is written with an exponent


def outcome_name(fit: RegressionFit) -> str:
    """Name a regression's outcome for a headline: 'death' in place of 'Status=dead'."""
    return event_name(fit.get("event") or "") or fit["outcome"]


def event_name(event: str) -> str:
    """Return 'death' for an event such as 'Status=dead', and any other as it is."""
    return "death" if event.partition("=")[2].casefold() in DEATH else event


def term_name(term: RegressionTerm) -> str:
    """Name a term in print. The key of a yes/no column omits '=yes'."""
    is_yes = term["reference"] == "no" and "=" not in term["term"]
    return f"{term['term']}=yes" if is_yes else term["term"]


def with_confidence(text: str) -> str:
    """Call the first interval of a text by its full name."""
    return text.replace("95 % interval", "95 % confidence interval", 1)


def effect_title(fit: RegressionFit) -> str:
    """Return what a regression's effects are called. Only an exposure gives rates."""
    if fit["kind"] == "poisson" and not fit.get("exposure"):
        return "ratio of mean counts"
    return KINDS[fit["kind"]][1]


def effect_of(term: RegressionTerm, fit: RegressionFit) -> tuple[float, float, float] | None:
    """Return (value, low, high) of a term's ratio, or in a linear regression of its coefficient."""
    if fit["kind"] == "linear":
        return term["estimate"], term["low"], term["high"]
    if term["ratio"] is None or term["ratio_low"] is None or term["ratio_high"] is None:
        return None
    return term["ratio"], term["ratio_low"], term["ratio_high"]


def contrast_of(term: RegressionTerm) -> str:
    """Return what a term's effect compares: 'against placebo', or 'per kg'."""
    return f"against {term['reference']}" if term["reference"] else f"per {term['unit'] or 'unit'}"


def adjustments(fit: RegressionFit) -> list[str]:
    """List what the estimates of the arms are adjusted for, and the crude ones are not."""
    assert fit["comparison"] is not None
    columns = list(fit["comparison"]["adjusted_for"])
    return [*columns, "site"] if fit["site_effects"] else columns


def leading_terms(answer: StudyAnswer) -> list[RegressionTerm]:
    """Return the terms that a headline is about: the arms, or else the clearest columns."""
    fit = answer["regression_fit"]
    assert fit is not None
    terms = [
        term for term in answer["regression"] if is_of_column(term["term"], fit, answer["sites"])
    ]
    if comparison := fit.get("comparison"):
        return [term for term in terms if term["term"] in comparison["terms"].values()]
    terms.sort(key=lambda term: term["p"])
    return [term for term in terms if term["p"] < SIGNIFICANT] or terms[:1]


def effect_figure(term: RegressionTerm, fit: RegressionFit) -> tuple[str, str]:
    """Format a term's effect, and its interval."""
    effect = effect_of(term, fit)
    if effect is None:
        return "too large to state", "see its coefficient"
    value, low, high = _formatted(effect, is_ratio=fit["kind"] != "linear")
    return value, f"95 % interval {low} to {high}"


def effects_sentence(answer: StudyAnswer) -> str:
    """Say how the outcome differs between the arms, or else with the clearest terms."""
    fit = answer["regression_fit"]
    assert fit is not None
    comparison = fit.get("comparison")
    terms = leading_terms(answer)
    lacking = [name for name in fit["not_estimated"] if is_of_column(name, fit, answer["sites"])]
    names = {term["term"]: term_name(term) for term in terms}
    if comparison:
        names = {name: f"{comparison['column']}={arm}" for arm, name in comparison["terms"].items()}
        lacking = [name for name in lacking if name in names]
    if not terms:
        reason = f": {fit['not_estimated'][lacking[0]]}" if lacking else ""
        return f"The regression has no estimate for {listed(lacking or ['its terms'])}{reason}."

    clauses = [_clause(term, names[term["term"]], fit) for term in terms[:MAX_NAMED]]
    sentence = with_confidence(f"{_subject(fit)} {listed(clauses)}")
    count = sum(is_of_column(term["term"], fit, answer["sites"]) for term in answer["regression"])
    if adjusted_for := _adjusted_for(fit, count):
        sentence += f", adjusted for {listed(adjusted_for)}"
    if fit["kind"] == "cox":
        sentence += ", stratified by site"
    unnamed = len(terms) - len(clauses)
    if comparison and unnamed:
        sentence += f"; the report has {unnamed} more"
    elif not comparison and count > len(clauses):
        sentence += f"; of {count} terms, "
        if len(clauses) == 1:
            sentence += "this one has the smallest p value"
        else:
            sentence += f"these {len(clauses)} have the smallest p values"
        if unnamed:
            sentence += f", and the report has {unnamed} more with p < {SIGNIFICANT}"
    if lacking:
        sentence += f"; there is no estimate for {listed(lacking)}"
    return f"{sentence}."


def _adjusted_for(fit: RegressionFit, term_count: int) -> list[str]:
    """Name what the headline's effects are adjusted for. Many columns are only counted."""
    if comparison := fit.get("comparison"):
        names = list(comparison["adjusted_for"])
        if len(names) > MAX_NAMED:
            names = [f"{len(names)} other columns (listed below in the results)"]
    else:
        names = ["the other terms"] if term_count > 1 else []
    return [*names, "site"] if fit["site_effects"] else names


def crude_sentence(fit: RegressionFit) -> str:
    """Give the arms' risks, or else the crude effect of a single arm; '' if there is neither."""
    comparison = fit.get("comparison")
    if not comparison:
        return ""
    if ARMS_ARE_SITES in fit["not_estimated"].values():
        return IGNORES_SITES
    if fit["kind"] == "logistic" and comparison["arms"]:
        reference, *others = comparison["arms"]
        risks = [f"{_risk(arm)} % with {arm['value']}" for arm in others]
        sentence = (
            f"Unadjusted, the risk is {listed(risks)} against {_risk(reference)} % with"
            f" {reference['value']}"
        )
        if len(others) == 1 and (ratio := others[0]["risk_ratio"]):
            ends = (ratio["value"], ratio["low"], ratio["high"])
            value, low, high = _formatted(ends, is_ratio=True)
            sentence += f" (risk ratio {value}, 95 % interval {low} to {high})"
        return f"{sentence}."
    if len(comparison["terms"]) == len(comparison["crude"]) == 1 and adjustments(fit):
        value, interval = effect_figure(comparison["crude"][0], fit)
        return f"The crude {effect_title(fit)} is {value} ({interval})."
    return ""


def _risk(arm: StudyArm) -> str:
    assert arm["mean"] is not None  # an arm of a logistic regression has one
    return percent(arm["mean"])


def percent(share: float) -> str:
    """Format a share in percent, with one decimal and at least two significant digits."""
    return f"{100 * share:#.2g}" if 0 < abs(share) < 0.01 else fixed(100 * share, 1)


def listed(names: Sequence[str]) -> str:
    """Join a few names with commas and 'and', and count the rest."""
    if len(names) > MAX_NAMED + 1:
        names = [*names[:MAX_NAMED], f"{len(names) - MAX_NAMED} more"]
    return " and ".join(filter(None, [", ".join(names[:-1]), names[-1]]))


def _subject(fit: RegressionFit) -> str:
    outcome = outcome_name(fit)
    match fit["kind"]:
        case "logistic":
            return f"The odds of {outcome} are"
        case "cox":
            return f"The hazard of {outcome} is"
        case "poisson" if fit.get("exposure"):
            return f"The rate of {outcome} per unit of {fit['exposure']} is"
        case "poisson":
            return f"The count of {outcome} per record, whatever its time at risk, is"
        case _:
            return f"The mean of {outcome} is"


def _clause(term: RegressionTerm, name: str, fit: RegressionFit) -> str:
    direction = "higher" if term["estimate"] > 0 else "lower"
    if term["p"] >= SIGNIFICANT:
        direction = "not clearly different"
    value, interval = effect_figure(term, fit)
    title = effect_title(fit)
    if term["reference"]:
        return f"{direction} with {name} {contrast_of(term)} ({title} {value}, {interval})"
    return f"{direction} with higher {name} ({title} {value} {contrast_of(term)}, {interval})"


def _formatted(effect: tuple[float, float, float], *, is_ratio: bool) -> list[str]:
    """Format (value, low, high) with two digits of the width. No end is rounded to no effect."""
    _, low, high = effect
    precision = min(high - low, low, 0.1) if is_ratio else high - low
    no_effect = 1 if is_ratio else 0
    if precision > 0:
        for decimals in range(max(0, 1 - math.floor(math.log10(precision))), MAX_DECIMALS + 1):
            if no_effect not in (round(low, decimals), round(high, decimals)):
                return [f"{number:.{decimals}f}" for number in effect]
    return [f"{number:.10g}" for number in effect]
