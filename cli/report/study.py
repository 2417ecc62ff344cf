"""A study's answer as sections, for `gossipctl results` and the report."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from cli.report import statistics, study_evaluation
from cli.report.document import Block, Paragraph, Section
from learner.metadata.study_evaluation import StudyEvaluation, method


def no_results(answer: dict[str, Any]) -> str:
    """Why an answer of job.results has no `records`."""
    yet = "" if answer["state"] in ("none", "failed", "done") else " yet"
    return f"Over all sites, there are no results{yet}: {answer['reason'].rstrip('.')}."


def whose_records(answer: dict[str, Any]) -> str:
    """The records on which an answer rests."""
    is_held_out = (answer.get("evaluation") or {}).get("method") == "held-out"
    kind = "held-out " * (is_held_out and "least_records" not in answer)  # statistics count all
    return (
        f"The results rest on {answer['records']:,} {kind}records at {', '.join(answer['sites'])}."
    )


def findings(answer: dict[str, Any], own: Sequence[Block] = ()) -> list[Section]:
    """Table 1, the model, the regression and the curves, as far as there are any. Without an
    evaluation over all sites, the model has this site's `own` results."""
    model = study_evaluation.blocks(answer["evaluation"]) if answer.get("evaluation") else own
    found = [
        Section("Table 1", statistics.table_one(answer)),
        Section("The joint model", model),
        *statistics.estimates(answer),
    ]
    return [section for section in found if section.blocks]


def methods(answer: dict[str, Any]) -> list[Block]:
    """How the findings were computed."""
    if answer.get("records") is None:
        return []
    said = [
        "The results were computed from totals over the sites, where the records stayed.",
        f"The sites' parts of each total were {'' if answer['masked'] else 'not '}masked.",
    ]
    if evaluation := answer.get("evaluation"):
        said.append(method(StudyEvaluation.from_json(evaluation)))
    return [Paragraph(" ".join([*said, *statistics.methods(answer)]))]
