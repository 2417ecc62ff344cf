"""Builds the section "Limits", with the limitations that follow from a run's design.

The report knows the job and this site's data. `gossipctl results` knows only the answer, and so has
only the limits that follow from it.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from gossipd_study.report.document import Block, Items

if TYPE_CHECKING:
    from gossipd.api.study import StudyResults
    from gossipd_study.report.facts import Facts

OWN_NOTES = (
    "This site's data have notes, under “Data” in the report's file. They withhold no small"
    " counts, so read them before you pass the file on."
)
INTERNAL = "The validation is internal. Test the model on new records before it guides decisions."
MORE_IN_REPORT = "The report adds any limits that follow from the job or from this site's data."


def limits(facts: Facts) -> list[Block]:
    """List the limits for the report."""
    texts = []
    absent_sites = facts.settings.get("study", {}).get("without")
    if absent_sites:
        texts.append(f"The study began without {', '.join(absent_sites)}.")
    if facts.trains:
        texts.extend(_evaluation_limits(facts.answer))
        texts.append(_privacy_limit(facts))
    models_hazards = facts.trains and facts.task.has_events
    texts.extend(_statistics_limits(facts.answer, models_hazards=models_hazards))
    for warning in facts.status.get("warnings", ()):
        texts.append(f"At this site: {warning}")
    if facts.data_notes:
        texts.append(OWN_NOTES)
    return [Items(texts)] if texts else []


def limits_of_answer(answer: StudyResults) -> list[Block]:
    """List the limits for `gossipctl results`."""
    evaluation = answer.get("evaluation")
    texts = list(_evaluation_limits(answer)) if evaluation else []
    models_hazards = evaluation is not None and evaluation.get("main") == "c_index"
    texts.extend(_statistics_limits(answer, models_hazards=models_hazards))
    return [Items([*texts, MORE_IN_REPORT])] if texts else []


def _evaluation_limits(answer: StudyResults) -> Iterator[str]:
    evaluation = answer.get("evaluation")
    if not evaluation:
        yield "The answer rests on this site's held-out records. Other sites get other figures."
    elif evaluation["method"] == "cross-validation":
        yield "Cross-validation judges models that were trained like the final one, not that one."
    yield INTERNAL


def _privacy_limit(facts: Facts) -> str:
    if facts.is_private:
        return "Differential privacy adds noise to the training, which usually costs accuracy."
    return "Training was not differentially private: the model can tell about single records."


def _statistics_limits(answer: StudyResults, *, models_hazards: bool) -> Iterator[str]:
    fit = answer.get("regression_fit")
    has_curves = bool(answer.get("curves"))
    if fit and not fit["failure"]:
        unless = ", unless the arms were randomised" if fit.get("comparison") else ""
        yield (
            f"The regression shows associations, not causes{unless}. It has no interactions, and"
            " takes each number's effect as linear."
        )
        if fit["left_out"]:
            yield f"Leaving out incomplete records ({fit['left_out']:,}) can bias the regression."
    has_hazards = (fit and fit["kind"] == "cox") or models_hazards
    if has_hazards:
        yield "Hazards are taken as proportional, which was not tested."
    if has_hazards or has_curves:
        yield "Censoring is taken as unrelated to the risk. Competing events count as censoring."
    if answer.get("records"):
        yield "Each site prepared its own records, and the others could not check them."
