"""Loads the package `gossipd_study` into a learner. No other module of the learner imports it.

A learner loads it at the first command about totals, so other jobs do not pay for the import.
"""

from __future__ import annotations

import pkgutil
from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol

from learner.protocol.channel import Received
from learner.protocol.messages import Compute, Message, ReadRows, Reply, TakeTotal
from learner.protocol.records import CompareRecords

if TYPE_CHECKING:
    from learner.session import Session

STUDY_COMMANDS = "gossipd_study.learner_commands:StudyCommands"
StudyCommand = ReadRows | CompareRecords | Compute | TakeTotal


@dataclass(frozen=True, slots=True)
class Training:
    """What a study needs from a learner that trains a model."""

    table: ReadRows  # says which table to read
    session: Session  # holds the data and the model


class Study(Protocol):
    """One site's part in the totals of a study."""

    def answer(self, command: Message, payload: Received) -> tuple[Reply, memoryview]:
        """Carry out a StudyCommand, and return the reply with its payload. Raises LearnerError."""


def load_study(training: Training | None = None) -> Study:
    """Create this site's `Study`. For a job without a model, `training` is None, and the first
    command must be `ReadRows`.
    """
    study: Study = pkgutil.resolve_name(STUDY_COMMANDS)(training)
    return study
