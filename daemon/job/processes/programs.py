"""Runs a short task in a child process, without blocking the daemon.

The daemon does not import PyTorch. For work that needs such libraries, it sends a `Question` to a
*program*: a child process that answers once and exits. `learner.programs` defines this protocol,
and has a blocking version of `ask`.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping

import trio

from gossipd.system.processes import popen_arguments
from learner.programs import ProgramFailed, answer_in, prepared
from learner.questions import Answer, Question
from learner.sandbox.confinement import Reach

log = logging.getLogger("gossipd.train")

# If a child dies, this many characters from the end of its output are logged.
LOGGED_CHARACTERS = 4000


async def ask(
    question: Question[Answer],
    *,
    reach: Reach | None = None,
    nice: int | None = None,
    variables: Mapping[str, str] | None = None,
) -> Answer:
    """Start the program that answers `question`, and return its answer.

    - `reach`: the files that the child may use; None for no sandbox.
    - `nice`: how far to lower the child's priority.
    - `variables`: further environment variables.

    If this call is cancelled, the child is ended. Raises ProgramFailed, OSError.
    """
    with prepared(question, reach=reach, nice=nice) as call:
        environment = {**call.environment, **(variables or {})}
        command, options = popen_arguments(call.command, env=environment)
        completed_process = await trio.run_process(
            command,
            stdin=call.stdin,
            capture_stdout=True,
            capture_stderr=True,
            check=False,
            **options,
        )
    try:
        return answer_in(completed_process, question)
    except ProgramFailed as error:
        if error.output:
            log.warning("%s printed: %s", question.answered_by, error.output[-LOGGED_CHARACTERS:])
        raise
