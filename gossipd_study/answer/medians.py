"""Words the median survival and the median follow-up of a study's curves."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gossipd_study.answer.descriptions import ABOUT
from gossipd_study.answer.digits import p_statement
from gossipd_study.answer.effects import DEATH, SIGNIFICANT, listed

if TYPE_CHECKING:
    from gossipd.api.descriptions import SurvivalCurve, SurvivalCurves
    from gossipd.api.study import StudyAnswer

NOT_REACHED = "not reached"


def curves_of(answer: StudyAnswer) -> SurvivalCurves | None:
    """Return the answer's curves; None if it has none."""
    survival = answer.get("curves")
    return survival if survival and survival["curves"] else None


def is_of_death(survival: SurvivalCurves) -> bool:
    """Whether the event is death, by its value or, as in "died=yes", by its column."""
    column, _, value = survival.get("event", "").casefold().partition("=")
    return value in DEATH or (column in DEATH and value in ("yes", "1", "true"))


def median_title(survival: SurvivalCurves) -> str:
    """Return what the median of a curve is called."""
    return "median survival" if is_of_death(survival) else "median time to the event"


def unit_words(survival: SurvivalCurves) -> str:
    """Return the unit of the times. If the job states none, name their column."""
    return survival.get("time_unit") or f"units of “{survival['time']}”"


def time_text(survival: SurvivalCurves, time: float | None) -> str:
    """Format a median or an end of its interval, without the unit."""
    if time is None:
        return NOT_REACHED
    return f"{ABOUT if survival.get('has_rounded_times') else ''}{time:.8g}"


def time_with_unit(survival: SurvivalCurves, time: float | None) -> str:
    """Format a median for a sentence."""
    text = time_text(survival, time)
    return text if time is None else f"{text} {unit_words(survival)}"


def median_ends(survival: SurvivalCurves, curve: SurvivalCurve) -> str:
    """Format the interval of a curve's median as 'low to high'; '' if it has none."""
    if curve.get("median_low") is None:
        return ""
    low = time_text(survival, curve["median_low"])
    high = time_text(survival, curve.get("median_high"))
    return f"{low} to {high}"


def log_rank_sentence(survival: SurvivalCurves) -> str:
    """State whether the curves differ within the sites; '' if that was not tested."""
    test = survival["log_rank_within_sites"]
    if not test:
        return ""
    differ = "differ" if test["p"] < SIGNIFICANT else "do not differ clearly"
    p = p_statement(test["p"], ABOUT if survival.get("has_rounded_times") else "=")
    return (
        f"{_basis(survival)}, the survival curves {differ} by {survival['by']} (log-rank test,"
        f" stratified by site, {p})."
    )


def _basis(survival: SurvivalCurves) -> str:
    """Begin a sentence with the curves' records. Their sum must not tell a withheld size."""
    sizes = [curve["records"] for curve in survival["curves"]]
    if None in sizes:
        return "Without adjustment"
    return f"In {sum(filter(None, sizes)):,} records and without adjustment"


def median_sentence(survival: SurvivalCurves) -> str:
    """State the medians of up to three curves; '' if there are more, or one is withheld."""
    curves = survival["curves"]
    if len(curves) > 3 or any(curve.get("is_median_withheld") for curve in curves):
        return ""
    parts = []
    for curve in curves:
        of_group = f" with {survival['by']}={curve['value']}" if survival["by"] else ""
        ends = median_ends(survival, curve)
        interval = f" (95 % interval {ends})" if ends else ""
        parts.append(time_with_unit(survival, curve["median"]) + interval + of_group)
    return f"{_basis(survival)}, the {median_title(survival)} is {listed(parts)}."
