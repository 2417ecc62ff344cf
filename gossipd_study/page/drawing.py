"""Asks a child process to draw for the page, with the code of the report. The answers are HTML."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from gossipd.api.model_use import ModelOrigin, Validation
from learner.questions import Question


@dataclass(frozen=True)
class DrawAnswer(Question[str]):
    """The main picture of the `results` of job.results; '' if they have none."""

    answered_by = "gossipd_study.report.pictures:draw_answer"

    results: dict[str, Any]


@dataclass(frozen=True)
class DrawValidation(Question[str]):
    """The report of a validation. `about` names the model and the records."""

    answered_by = "gossipd_study.report.pictures:draw_validation"

    validation: Validation
    origin: ModelOrigin
    about: str
