"""A run's question, and its answer in at most three sentences and five figures.

The status, the page and the report all begin with these words. They have no commands, and claim a
difference only where its interval shows one.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, cast

from gossipd.messages import NO_MESSAGE, Message, Tone
from gossipd.tasks.metrics import shown, title_of
from gossipd_study.answer import effects, medians
from gossipd_study.answer.earlier_forms import completed
from gossipd_study.answer.follow_up import follow_up_doubt
from gossipd_study.answer.outcome_words import outcome_of
from gossipd_study.answer.stored import stored_message
from gossipd_study.answer.study_evaluation import (
    ALONE,
    CONSTANT,
    HELD_OUT,
    JOINT,
    KNOWING_SITE,
    NEW_SITE,
    Figure,
    StudyEvaluation,
)
from learner.metadata.model_figures import SAME

if TYPE_CHECKING:
    from gossipd.api.descriptions import SurvivalCurves
    from gossipd.api.study import StudyAnswer

Json = Mapping[str, Any]

MAX_SENTENCES = 3
MAX_FIGURES = 5
TONES: dict[str, Tone] = {"ahead": "good", "behind": "attention"}
STANDINGS = {1: "ahead", 0: "unclear", -1: "behind"}
AGAINST_CONSTANT = {
    "ahead": "It is better than giving all records of a site the same answer",
    "unclear": "It is not shown to be better than giving all records of a site the same answer",
    "behind": "It is worse than giving all records of a site the same answer",
}
WITHIN = (
    "“Within sites” compares a record only with others of its site. The figure over all sites can"
    " also gain from different base rates, so models are compared within sites."
)
WORSE_ELSEWHERE = (
    "The model's predictions are clearly less exact at a site that did not train it. Before a new"
    " site uses them, it should check their calibration on its own records."
)
DOUBTS = {
    "unclear": "These records do not settle whether the model is useful.",
    "behind": "These records do not show that the model is useful.",
}
AGAINST_ALONE = {
    1: "On average, it beats each site's own model",
    0: "It does not differ clearly from the sites' own models",
    -1: "On average, each site's own model is better",
}


@dataclass(frozen=True, slots=True)
class KeyFigure:
    """A figure that is shown in large type."""

    title: str
    value: str
    note: str = ""


@dataclass(frozen=True, slots=True)
class InShort:
    """An answer in brief. Without `sentences`, there is no answer."""

    sentences: list[str] = field(default_factory=list)
    figures: list[KeyFigure] = field(default_factory=list)
    tone: Tone = "quiet"


def question(job: Json) -> str:
    """Word what a job asks. The job is given as JSON, perhaps of an earlier release."""
    data = job.get("data", {})
    statistics = job.get("statistics", {})
    outcome = outcome_of(data.get("columns", {}))
    if statistics.get("script"):
        return "What does the sites' script find in all their records?"
    if compared := statistics.get("compare"):
        also = "" if statistics.get("only") else ", and how well does a joint model predict it"
        return f"How does {outcome} differ by “{compared}”{also}?"
    if not statistics.get("only"):
        return f"How well does a joint model predict {outcome}?"
    if statistics.get("regression", "none") != "none":
        return f"What is associated with {outcome}?"
    return f"What do the records of all sites show about {outcome}?"


def standing(evaluation: StudyEvaluation) -> str:
    """Say how the joint model stands against the constant answer; '' if they were not compared."""
    side = _side(evaluation, CONSTANT)
    return "" if side is None else STANDINGS[side]


def on_within(evaluation: Json) -> str:
    """Explain the figure within sites, if `of_study` shows one."""
    main = evaluation.get("main")
    within = evaluation.get("within_sites", {}).get(JOINT, ())
    return WITHIN if main in KNOWING_SITE and main in within else ""


def cautions(answer: Json) -> list[Message]:
    """Return the warnings that belong beside a study's answer."""
    warnings = [stored_message(answer, note) for note in answer.get("notes", ())]
    doubt = _doubt(completed(answer))
    if doubt and str(doubt) not in answer.get("notes", ()):  # an answer of 0.3.0 lacks this note
        warnings.append(doubt)
    # A model can rank a new site's records well, and still give all of them too high a risk.
    gains = (answer.get("evaluation") or {}).get("joint_minus", {}).get(NEW_SITE, {})
    if "loss" in gains and Figure(**gains["loss"]).side("loss") > 0:
        warnings.append(Message(WORSE_ELSEWHERE))
    return warnings


def regression_failure(answer: Json) -> Message:
    """Return the sentence that says why a study's regression has failed, if it has."""
    fit = answer.get("regression_fit")
    if not (fit and fit["failure"]):
        return NO_MESSAGE
    reason = stored_message(answer, fit["failure"])
    return Message(f"{reason.text}.", page=f"{reason.page}.").prefixed("There is no regression: ")


def study_message(answer: Json) -> Message:
    """Return the sentences of `of_study` as one message with both wordings."""
    in_terminal = of_study(answer).sentences
    on_page = of_study(answer, on_page=True).sentences
    return Message(" ".join(in_terminal), page=" ".join(on_page))


def of_study(answer: Json, *, on_page: bool = False) -> InShort:
    """Summarise a study's answer (`stored`): its evaluation, or else its statistics.

    The sentences have the terminal's wording, or with `on_page` the page's."""
    if answer.get("records") is None:
        return InShort()
    answer = completed(answer)
    sites = len(answer["sites"])
    if not answer.get("evaluation"):
        return _of_statistics(answer, sites, on_page=on_page)
    of_model = _of_evaluation(StudyEvaluation.from_json(answer["evaluation"]), sites)
    if not (answer.get("regression_fit") or {}).get("comparison"):
        return of_model
    of_arms = _of_regression(cast("StudyAnswer", answer))
    return InShort(
        [*of_arms.sentences, *of_model.sentences][:MAX_SENTENCES],
        [*of_arms.figures, *of_model.figures][:MAX_FIGURES],
        "attention" if of_arms.tone == "attention" else of_model.tone,
    )


def _of_evaluation(evaluation: StudyEvaluation, sites: int) -> InShort:
    main = evaluation.main
    figure = evaluation.figures.get(main)
    if figure is None:
        return InShort(["The study has no figure for its model; its report says why."])
    records = "held-out records" if evaluation.method == HELD_OUT else "records"
    title = title_of(main)
    basis = f"{evaluation.records:,} {records} of {sites} sites"
    figures = [_key_figure(title, main, figure, evaluation.unit)]
    if main in KNOWING_SITE and (within := evaluation.within_sites.get(JOINT, {}).get(main)):
        figures.append(_key_figure(f"{title} within sites", main, within, evaluation.unit))
        basis += f", and {figures[-1].value} within sites"
    sentences = [_first(main, figure, evaluation.unit, basis)]
    if stands := standing(evaluation):
        sentences.append(_judged(AGAINST_CONSTANT[stands], evaluation, CONSTANT))
    if (side := _side(evaluation, ALONE)) is not None:
        sentences.append(_judged(AGAINST_ALONE[side], evaluation, ALONE))
    if new := evaluation.within_sites.get(NEW_SITE, {}).get(main):
        figures.append(_key_figure(f"{title} at a new site", main, new, evaluation.unit))
    if gain := evaluation.joint_minus.get(ALONE, {}).get(main):
        figures.append(_key_figure("Joint minus own model", main, gain, evaluation.unit))
    figures.append(KeyFigure(records.capitalize(), f"{evaluation.records:,}", f"at {sites} sites"))
    return InShort(sentences, figures, TONES.get(stands, "quiet"))


def of_one_site(last: Json, stands: str, interval: Json | None = None) -> InShort:
    """Summarise a run without a study's evaluation, from `last` and `standing` of train.status."""
    main = last.get("main", "")
    unit = last.get("unit") or ""
    ends = interval or {}
    if (value := last.get("figures", {}).get(main)) is None:
        return InShort()
    figure = Figure(value, ends.get("low"), ends.get("high"))
    count = f"{last['records']:,}" if last.get("records") else "the"
    sentences = [_first(main, figure, unit, f"{count} held-out records of this site")]
    figures = [_key_figure(f"{title_of(main)} at this site", main, figure, unit)]
    if (constant := (last.get("constant") or {}).get(main)) is not None:
        text = shown(main, constant, unit)
        sentences.append(f"Giving all records the same answer scores {text}.")
        figures.append(KeyFigure("Constant answer", text, "the same for all records"))
    if last.get("chosen_on") == SAME:
        sentences[1:] = ["These records also chose the model, so the figure is probably too good."]
    if stands in DOUBTS:
        sentences.append(DOUBTS[stands])
    if last.get("records"):
        figures.append(KeyFigure("Held-out records", count, "at this site only"))
    return InShort(sentences, figures, TONES.get(stands, "quiet"))


def _of_statistics(answer: Json, sites: int, *, on_page: bool) -> InShort:
    def worded(message: Message) -> str:
        return str(message.for_page() if on_page else message)

    if not any(answer.get(part) for part in ("table_one", "regression_fit", "curves")):
        return InShort([worded(note) for note in cautions(answer)[:1]], tone="attention")
    records = f"{answer['records']:,}"
    sentences = [f"The statistics of {records} records at {sites} sites are ready."]
    figures = [KeyFigure("Records", records, f"at {sites} sites")]
    tone: Tone = "good"
    if (fit := answer.get("regression_fit")) and fit["failure"]:
        sentences.append(worded(regression_failure(answer)))
        tone = "attention"
    elif fit:
        regression = _of_regression(cast("StudyAnswer", answer))
        if fit["records"] < answer["records"]:
            used = f"{fit['records']:,} of {records}"
            sentences = [f"The regression rests on {used} records at {sites} sites."]
        if fit.get("comparison"):
            sentences = [*regression.sentences, *sentences]
        else:
            sentences += regression.sentences
        tone = regression.tone
        figures = [*regression.figures, *figures]
        events = "" if fit["events"] is None else f"with {fit['events']:,} events"
        figures.append(KeyFigure("In the regression", f"{fit['records']:,}", events))
    if survival := medians.curves_of(cast("StudyAnswer", answer)):
        of_curves = (medians.log_rank_sentence(survival), medians.median_sentence(survival))
        sentences += filter(None, of_curves)
        figures += _median_figures(survival)
    if not any("confidence interval" in sentence for sentence in sentences):
        sentences[-1] = effects.with_confidence(sentences[-1])  # the medians' is the first
    return InShort(sentences[:MAX_SENTENCES], figures[:MAX_FIGURES], tone)


def _median_figures(survival: SurvivalCurves) -> list[KeyFigure]:
    """Return the median of a single curve, and the median follow-up, where they are known."""
    figures = []
    first, *others = survival["curves"]
    if not others and not survival["by"] and first["median"] is not None:
        title = medians.median_title(survival).capitalize()
        ends = medians.median_ends(survival, first)
        note = f"95 % interval {ends}" if ends else ""
        figures.append(KeyFigure(title, medians.time_with_unit(survival, first["median"]), note))
    follow_up = survival.get("follow_up")
    if follow_up and follow_up["median"] is not None:
        median = medians.time_with_unit(survival, follow_up["median"])
        figures.append(KeyFigure("Median follow-up", median))
    return figures


def _of_regression(answer: StudyAnswer) -> InShort:
    """Summarise a fitted regression in two sentences, with figures if it compares arms."""
    fit = answer["regression_fit"]
    assert fit is not None
    sentences = [effects.effects_sentence(answer)]
    if doubt := _doubt(answer):
        return InShort([*sentences, doubt.text], tone="attention")
    if crude := effects.crude_sentence(fit):
        sentences.append(crude)
    terms = effects.leading_terms(answer)
    figures = []
    if fit.get("comparison"):
        title = effects.effect_title(fit)
        title = f"Adjusted {title}" if effects.adjustments(fit) else title.capitalize()
        for term in terms[: effects.MAX_NAMED]:
            name = effects.term_name(term)
            figures.append(KeyFigure(f"{title}, {name}", *effects.effect_figure(term, fit)))
    return InShort(sentences, figures, "good" if terms else "attention")


def _doubt(answer: Json) -> Message:
    fit = answer.get("regression_fit")
    return follow_up_doubt(fit) if fit else NO_MESSAGE


def _side(evaluation: StudyEvaluation, other: str) -> int | None:
    if not (gains := evaluation.joint_minus.get(other)):
        return None
    name = evaluation.main if evaluation.main in gains else "loss"
    return gains[name].side(name)


def _judged(sentence: str, evaluation: StudyEvaluation, other: str) -> str:
    """End a sentence, and say so if the comparison is not by the main metric."""
    if evaluation.main in evaluation.joint_minus[other]:
        return f"{sentence}."
    return f"{sentence}, by the loss."


def _first(name: str, figure: Figure, unit: str, records: str) -> str:
    key = _key_figure("", name, figure, unit)
    interval = f" ({key.note})" if key.note else ""
    return f"The joint model's {title_of(name)} is {key.value}{interval} on {records}."


def _key_figure(title: str, name: str, figure: Figure, unit: str) -> KeyFigure:
    note = ""
    if figure.low is not None and figure.high is not None:
        note = f"95 % interval {shown(name, figure.low)} to {shown(name, figure.high)}"
    return KeyFigure(title[:1].upper() + title[1:], shown(name, figure.value, unit), note)
