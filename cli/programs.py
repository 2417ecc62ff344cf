"""Lets a command of gossipctl run a computation that needs PyTorch in a child process.

`learner.programs` starts that process. The commands import this module only when they need it,
because it would slow the start of all others.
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
    """Like `learner.programs.ask`, but raise ControlError.

    With `reach`, the child process runs in a sandbox, and may use only those files."""
    try:
        return programs.ask(question, reach=reach, nice=nice)
    except programs.ProgramFailed as error:
        message = Message.of(error)
        if "\n" in error.output:  # such as a traceback; gossipctl has no log for it
            message = Message(f"{message}\n{error.output}", page=message.page)
        raise ControlError(REFUSED, message) from None


def ask_about(folder: Path, question: Question[Answer]) -> Answer:
    """Ask a question about the models that the daemon has written into `folder`. The child process
    runs at a lower priority than the daemon's training.

    Code that comes with the job runs in the sandbox. Raises ControlError, also if this machine's
    sandbox is weaker than the sandbox of the daemon's machine, for which the owner has approved the
    code.
    """
    # "reach" has the files that the job's code may use, and is null for a job without code.
    # "not_prevented" lists the gaps in the daemon's sandbox, and `not_prevented()` those in ours.
    about = json.loads((folder / "about.json").read_text(encoding="utf-8"))
    limits = about.get("reach")
    ours = not_prevented()
    if limits and (gaps := [gap for gap in ours if gap not in about.get("not_prevented", ours)]):
        raise ControlError(
            REFUSED,
            f"the job brings code, and this machine cannot keep it from {' and '.join(gaps)};"
            " run this command on the daemon's machine",
        )
    reach = (
        None if limits is None else Reach(**{key: tuple(value) for key, value in limits.items()})
    )
    return ask(question, reach=reach, nice=programs.LOWEST_PRIORITY)
