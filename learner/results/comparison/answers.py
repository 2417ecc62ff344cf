"""Answers `gossipctl compare` (`learner.questions.Compare`)."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from learner.questions import Compare
from learner.results.comparison.figures import ALONE, AT_HOME
from learner.results.comparison.models import compared
from learner.results.comparison.scripts import compared_script


def answer(question: Compare) -> dict[str, Any]:
    """Raises LearnerError, SchemaError, OSError."""
    folder = Path(question.folder)
    if question.is_script:
        return compared_script(folder)
    train = (AT_HOME, ALONE) if question.train is None else question.train
    return compared(folder, question.seconds, train=train, export=question.export)
