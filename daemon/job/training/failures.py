"""Detects a learner that fails repeatedly, so that automatic restarts do not hide the problem.

Rules kept here:
- REPEATS failures of one run without a recovery between them are reported as a problem;
- a learner has recovered when it has lived twice as long as the last learners that failed, and has
  got past the rounds in which they failed, or has no round to train. So failures count as repeated
  even if they are hours apart.
"""

from __future__ import annotations

from collections import deque
from pathlib import Path

import trio

from daemon.job.life import State
from daemon.job.processes.learner_process import LearnerDied
from daemon.job.state.local_peer import LocalPeer
from gossipd.messages import NO_MESSAGE, Message, Remedy

REPEATS = 3
POLL_S = 2.0
MAX_RECOVERY_S = 3600.0  # a learner that makes progress has recovered after this time at most
WORKING = (State.STARTING, State.BOOTSTRAPPING, State.TRAINING)
MEMORY = Remedy(
    "the system kills a process when memory is used up: give gossipd more (the limit of its"
    " container or service), or ask for a job with a smaller model or training.batch_size",
    page="the system ends a program when memory is used up: close others, or give gossipd more",
)


class Failures:
    """The successive failures of one job's learners. Sets `Progress.health.failing`."""

    def __init__(self, local: LocalPeer, log_file: Path) -> None:
        """`log_file` is the file with the learner's output."""
        self._local = local
        self._log_file = log_file
        self._run = ""
        self._count = 0
        # For each of the last failures: the seconds that the learner lived, and its round.
        self._last: deque[tuple[float, int]] = deque(maxlen=REPEATS)

    @property
    def have_begun(self) -> bool:
        """Whether a learner has failed, and none has recovered since."""
        return self._count > 0

    def add(self, run: str, error: BaseException, *, lived_s: float) -> None:
        """Count a learner of `run` that has ended with an error after `lived_s` seconds."""
        progress = self._local.progress
        if run != self._run:
            self.forget()
        self._run = run
        self._count = self._count + 1
        self._last.append((lived_s, progress.position.round))
        if self._count < REPEATS:
            return
        verb = "died" if isinstance(error, LearnerDied) else "failed"
        summary = f"the learner has {verb} {self._count} times"
        cause = Message.of(error)
        message = Message(
            f"{summary} ({cause.text})", *cause.remedies, page=f"{summary} ({cause.page})"
        )
        if isinstance(error, LearnerDied) and error.was_killed:
            message = message.with_remedies(MEMORY)
        if not message.remedies:
            message = message.with_remedies(f"look for the cause in {self._log_file}")
        progress.health.failing = message

    async def await_recovery(self) -> None:
        """Wait until the current learner has recovered, and then forget the failures. This runs as
        a task beside the learner.
        """
        if not self._last:
            return
        progress = self._local.progress
        lifetimes_s, failed_rounds = zip(*self._last, strict=True)

        def may_fail_again() -> bool:
            if not progress.is_ready:
                return True
            return progress.state in WORKING and progress.position.round <= max(failed_rounds)

        await trio.sleep(min(2 * max(lifetimes_s), MAX_RECOVERY_S))
        while may_fail_again():  # noqa: ASYNC110 (the end of a round wakes no task)
            await trio.sleep(POLL_S)
        self.forget()

    def forget(self) -> None:
        """Reset the count, and stop reporting the failures as a problem."""
        self._count = 0
        self._local.progress.health.failing = NO_MESSAGE
        self._last.clear()
