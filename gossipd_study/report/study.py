"""Arranges a study's answer into sections, for `gossipctl results` and the report.

An answer may have statistics (Table 1, a regression, survival curves) and an "evaluation" of the
model. Its "records" are None as long as it has neither.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from gossipd_study.answer.earlier_forms import completed
from gossipd_study.answer.study_evaluation import StudyEvaluation, method
from gossipd_study.report import statistics, study_evaluation
from gossipd_study.report.document import Block, Paragraph, Section
from gossipd_study.report.table_one import table_one

if TYPE_CHECKING:
    from gossipd.api.study import StudyResults


def no_results(answer: StudyResults) -> str:
    """Say why an answer has no results."""
    yet = "" if answer["state"] in ("none", "failed", "done") else " yet"
    return f"Over all sites, there are no results{yet}: {answer['reason'].rstrip('.')}."


def whose_records(answer: StudyResults) -> str:
    """Say how many records the answer rests on, and at which sites."""
    evaluation = answer.get("evaluation")
    is_held_out = evaluation is not None and evaluation.get("method") == "held-out"
    has_statistics = "least_records" in answer  # then "records" counts all records
    kind = "held-out records" if is_held_out and not has_statistics else "records"
    text = f"The results rest on {answer['records']:,} {kind} at {', '.join(answer['sites'])}."
    fit = answer.get("regression_fit")
    if fit and not fit["failure"] and fit["records"] < (answer["records"] or 0):
        text += f" The regression has {fit['records']:,} of them."
    return text


def findings(answer: StudyResults, local_results: Sequence[Block] = ()) -> list[Section]:
    """Build the sections on Table 1, the model, the regression and the curves, where they exist.

    Without an evaluation over all sites, the model's section has this site's `local_results`."""
    answer = completed(answer)
    evaluation = answer.get("evaluation")
    model = study_evaluation.blocks(evaluation) if evaluation else local_results
    sections = [
        Section("Table 1", table_one(answer)),
        Section("The joint model", model),
        *statistics.estimates(answer),
    ]
    return [section for section in sections if section.blocks]


def methods(answer: StudyResults, software: str) -> list[Block]:
    """Describe how the findings were computed, in one paragraph that ends with `software`."""
    if answer.get("records") is None:
        return []
    answer = completed(answer)
    sentences = [
        "The results were computed from totals over the sites, where the records stayed.",
        f"The sites' parts of each total were {'' if answer['masked'] else 'not '}masked.",
    ]
    evaluation = answer.get("evaluation")
    if evaluation:
        sentences.append(method(StudyEvaluation.from_json(evaluation)))
    sentences += [*statistics.methods(answer), software]
    return [Paragraph(" ".join(filter(None, sentences)))]
