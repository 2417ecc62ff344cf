"""Answers `gossipctl compare` (`gossipd_study.questions.Compare`)."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from gossipd_study.questions import Compare
from gossipd_study.results.comparison.figures import ALONE, AT_HOME
from gossipd_study.results.comparison.models import compared
from gossipd_study.results.comparison.scripts import compared_script


def answer(question: Compare) -> dict[str, Any]:
    """Compare a built-in job's models, or a script's. Raises LearnerError, SchemaError, OSError."""
    folder = Path(question.folder)
    if question.is_script:
        return compared_script(folder)
    train = (AT_HOME, ALONE) if question.train is None else question.train
    return compared(folder, question.seconds, train=train, export=question.export)
