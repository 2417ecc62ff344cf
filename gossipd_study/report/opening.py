"""Builds the first section of the report: "Question and answer".

It has the study's question, its answer in a few sentences and figures, and the warnings that no
reader may miss. If the model has no evaluation over all sites, the figures are of this site's
held-out records. `gossipd_study.answer.in_short` words them, so that they read the same in the
terminal and on the page.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import TYPE_CHECKING

from daemon.job.life import State
from gossipd_study.answer.effects import effects_sentence
from gossipd_study.answer.in_short import (
    InShort,
    cautions,
    of_one_site,
    of_study,
    on_within,
    question,
)
from gossipd_study.report.contributions import warnings
from gossipd_study.report.document import Answer, Block, Paragraph
from gossipd_study.report.facts import Facts
from gossipd_study.report.study import no_results

if TYPE_CHECKING:
    from gossipd.api.comparison import ComparedModel

NOT_COVERED = (
    "This job is private. Its ε covers the models that were sent, but not this report: the figures"
    " on this site's own records are exact. Think of this before you give it to others."
)
WITHOUT_PROVENANCE = (
    "This run has no provenance (who took part, which versions were used and what happened): it"
    " was trained with an earlier version of gossipd."
)
NO_FIGURE = "The model has no main figure on held-out records here. What is known follows below."
NOTE_ON_CODES = re.compile(r"(.*?): (.*) may stand for a missing value")
ROW_COUNT = re.compile(r" \(\d+ rows?\)")
SCALES = {
    "auroc": "An AUROC of 0.5 is guessing, and 1 ranks all records rightly.",
    "c_index": "A C-index of 0.5 is guessing, and 1 ranks all times rightly.",
    "r2": "An R² of 0 is as good as the mean, and 1 is without error.",
}


def opening(facts: Facts) -> list[Block]:
    """Build the section "Question and answer"."""
    blocks: list[Block] = []
    purpose = facts.settings.get("study", {}).get("purpose")
    if purpose:
        blocks.append(Paragraph(purpose))
    blocks.append(Paragraph(question(facts.settings)))

    summary = _local_summary(facts) if facts.is_evaluated_locally else of_study(facts.answer)
    if summary.sentences:
        figures = [(figure.title, figure.value, figure.note) for figure in summary.figures]
        blocks.append(Answer(" ".join(summary.sentences), figures))
    elif facts.trains:
        blocks.append(Paragraph(NO_FIGURE))
    explanation = _explanation(facts, summary)
    if explanation:
        blocks.append(Paragraph(explanation))

    if facts.trains:
        blocks += warnings(facts.contributions)
    if missing := facts.described.get("missing"):
        blocks.append(Paragraph(f"This run is incomplete: {missing}.", is_warning=True))
    blocks += [Paragraph(text, is_warning=True) for text in _warnings(facts)]
    return blocks


def _explanation(facts: Facts, summary: InShort) -> str:
    """Explain the figures of the answer, and add the findings that it has no room for."""
    evaluation = facts.answer.get("evaluation")
    sentences = []
    if summary.figures:
        main_metric = (evaluation or facts.comparison).get("main", "")
        sentences.append(SCALES.get(main_metric, ""))
    if facts.is_evaluated_locally:
        sentences.append(facts.verdict)
    sentences.append(on_within(evaluation or {}))  # what "within sites" means
    if facts.trains and facts.answer.get("regression"):
        effects = effects_sentence(facts.answer)
        if effects not in summary.sentences:
            sentences.append(effects)
    return " ".join(sentence for sentence in sentences if sentence)


def _local_summary(facts: Facts) -> InShort:
    """Summarise the final model on this site's records, from the best source that there is.

    The sources are `facts.comparison`, the latest scores in `facts.status` (under "last"), and
    `facts.evaluation`. `of_one_site` reads the form of the second, so the others are converted."""
    standing = facts.status.get("standing", "")  # against the constant answer

    # The comparison has intervals, and is also the source of the report's tables.
    comparison = facts.comparison
    model = comparison.get("models", {}).get("last")  # the model after the last round
    if model:
        scores = {**comparison, **model["counts"]}
        scores["figures"] = _metric_values(model)
        scores["constant"] = _metric_values(comparison["models"]["constant"])
        return of_one_site(scores, standing, interval=model["figures"].get(comparison["main"]))

    # With early stopping, the evaluation below would include the records that chose the model.
    if facts.status.get("last") or facts.settings["training"].get("patience"):
        return of_one_site(facts.status.get("last") or {}, standing)

    evaluation = facts.evaluation
    scores = {"main": "accuracy", **(evaluation.get("scores") or {})}
    scores["figures"] = {
        "accuracy": evaluation.get("accuracy"),
        **(evaluation.get("figures") or {}),
    }
    scores["records"] = evaluation.get("samples")
    return of_one_site(scores, standing)


def _metric_values(model: ComparedModel) -> dict[str, float]:
    """Return a compared model's metrics without their intervals."""
    return {metric: figure["value"] for metric, figure in model["figures"].items()}


def _suspected_codes(data_notes: list[str]) -> list[str]:
    """List the numbers that may be codes for missing values, such as '999 in age'.

    A run's history has them only within its notes. Their counts are dropped, because they may
    be small."""
    suspects = []
    for note in data_notes:
        match = NOTE_ON_CODES.match(note)
        if match:
            column, numbers = match.groups()
            suspects.append(f"{ROW_COUNT.sub('', numbers)} in {column}")
    return suspects


def _warnings(facts: Facts) -> Iterator[str]:
    """Yield the warnings about the results, the data and the course of training."""
    if facts.answer and facts.answer["records"] is None:
        yield no_results(facts.answer)
    for caution in cautions(facts.answer):
        yield str(caution)
    suspected_codes = "; ".join(_suspected_codes(facts.data_notes))
    if suspected_codes:
        yield (
            f"At this site, these numbers were used as real values: {suspected_codes}. If they"
            " stand for missing values, the results are wrong."
        )
    if not facts.trains:
        return
    planned_rounds = facts.settings["training"]["rounds"]
    state = facts.status.get("state")
    if facts.last_round < planned_rounds and state != State.FINISHED:
        yield f"This site's model has {facts.last_round} of the {planned_rounds} planned rounds."
    if state == State.FINISHED_ALONE:
        yield "This site has finished without the others, so their models may differ from its own."
    if facts.is_private:
        yield NOT_COVERED
    failed = facts.record.get("failed_epsilon")  # a sentence, if the promised ε did not hold
    if failed:
        yield f"{failed}."
    if not facts.record.get("versions"):
        yield WITHOUT_PROVENANCE
    changed = facts.status.get("data_changed") or facts.record.get("data_changed")
    if changed:
        yield f"At this site: {changed}"
