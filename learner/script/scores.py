"""Lets a script evaluate the shared model, or a candidate for the owners' best model."""

from __future__ import annotations

import math
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from learner.errors import LearnerError
from learner.job.settings import Job
from learner.script.answers import evaluation_of
from learner.script.attachment import AttachedScript
from learner.script.dialog import Dialog
from learner.training.evaluation import Evaluation

EVALUATION_S = 600.0  # if the script's evaluation takes longer, the round has none


class Scores:
    """The evaluations of one run. `learner.protocol.candidates` explains the candidates."""

    def __init__(self, job: Job, script: AttachedScript, dialog: Dialog) -> None:
        # What the last evaluation has cost, without the steps for which it had to wait.
        self.evaluation_s = math.inf
        self._job = job
        self._script = script
        self._server = script.server
        self._dialog = dialog

    def evaluate(self, **fields: object) -> Evaluation | None:
        """Return what the script's `evaluate` returns; None without such a script."""
        if not self._script.hello.evaluates or not self._server.is_attached:
            return None
        if self._dialog.is_working and self._script.hello.processes > 1:
            return None  # a script with several processes reads messages only between turns
        try:
            self._server.take("figures")  # drop the late answer to an evaluation that timed out
            self._script.send_with_model("evaluate", **fields)
            answer = self._server.receive("figures", limit_s=EVALUATION_S)
            self.evaluation_s = answer["seconds"]
            evaluation, problem = evaluation_of(answer, self._job.data.task)
            if problem:
                self._script.report_evaluation_problem(problem)
        except LearnerError:  # the script has ended; the next turn reports that
            return None
        return evaluation

    def keep_personal(self, key: str, kept: Sequence[str]) -> None:
        """Let the script copy its personal tensors, because the model has become a candidate."""
        if self._script.hello.best:
            with suppress(LearnerError):  # the script has ended
                self._server.send("keep", key=key, kept=kept)

    def evaluate_candidate(self, key: str, path: Path) -> Evaluation | None:
        """Evaluate the model in a file. The shared model stays as it is."""
        if not self._script.hello.best:
            return None
        with path.open("rb") as file:
            return self.evaluate(candidate=key, segments=[file.fileno()])
