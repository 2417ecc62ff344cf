"""Ask a program of the learner (`learner.programs`) for a command of gossipctl.

The commands import this module when they need it, because it would slow the start of all others.
"""

from __future__ import annotations

import json
from pathlib import Path

from gossipd.client import REFUSED, ControlError
from gossipd.messages import Message
from learner import programs
from learner.questions import Answer, Question
from learner.sandbox.confinement import Reach, not_prevented


def ask(
    question: Question[Answer], *, reach: Reach | None = None, nice: int | None = None
) -> Answer:
    """As `learner.programs.ask`. Raises ControlError."""
    try:
        return programs.ask(question, reach=reach, nice=nice)
    except programs.ProgramFailed as error:
        message = Message.of(error)
        if "\n" in error.output:  # such as a traceback; there is no log
            message = Message(f"{message}\n{error.output}", page=message.page)
        raise ControlError(REFUSED, message) from None


def ask_about(folder: Path, question: Question[Answer]) -> Answer:
    """Ask about the models that the daemon has written into a folder, at a lower priority than its
    learner. The code that a job brings along is confined. Raises ControlError, also if this machine
    confines it less than the daemon's, for which it was approved."""
    about = json.loads((folder / "about.json").read_text(encoding="utf-8"))
    limits = about.get("reach")
    here = not_prevented()
    if limits and (more := [gap for gap in here if gap not in about.get("not_prevented", here)]):
        raise ControlError(
            REFUSED,
            f"the job brings code, and this machine cannot keep it from {' and '.join(more)};"
            " run this command on the daemon's machine",
        )
    reach = (
        None if limits is None else Reach(**{key: tuple(value) for key, value in limits.items()})
    )
    return ask(question, reach=reach, nice=programs.LOWEST_PRIORITY)
