"""Answers the commands of `learner.protocol.candidates`, in a job for scripts."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from torch import Tensor

from learner.errors import LearnerError
from learner.exchange.rounds.merging import sketch
from learner.metadata.model_figures import BEST, SAME
from learner.model import checkpoint
from learner.model.origin import origin
from learner.protocol.messages import (
    CandidateScored,
    ChooseCandidate,
    Exported,
    KeepCandidate,
    ScoreCandidate,
)
from learner.script import candidates
from learner.script.shared_model import NamedTensors
from learner.script.trainer import ScriptTrainer
from learner.session.files import meaning_of
from learner.session.local_model import LocalModel
from learner.training.evaluation import Evaluation, scored

CandidateCommand = KeepCandidate | ScoreCandidate | ChooseCandidate


def answer(command: CandidateCommand, model: LocalModel, run: Path) -> CandidateScored | Exported:
    """`run` is the folder of the run's checkpoints. Raises LearnerError."""
    script = model.trainer
    if not isinstance(script, ScriptTrainer):
        raise LearnerError("job", "this command needs a job for scripts")
    if isinstance(command, KeepCandidate):
        if not script.is_joint:
            return CandidateScored()
        why_unwritten = ""
        try:
            sha256 = candidates.write(run, script.x[0])
        except LearnerError as error:  # the score still counts, and the others have the file
            sha256 = candidates.sha256_of(script.x[0])
            why_unwritten = str(error)
        script.keep_personal(command.key, command.kept)
        reply = _scored(sha256, script.x[0], model.evaluation, script.best)
        return replace(reply, why_unwritten=why_unwritten)
    vector = candidates.read(run, command.sha256, model.layout.dimension)
    if isinstance(command, ChooseCandidate):
        return _export(command, vector, model, run)
    evaluation = script.evaluate_candidate(command.key, candidates.path_of(run, command.sha256))
    if evaluation is not None:
        evaluation = scored(evaluation, model.scoring, model.data)
    return _scored(command.sha256, vector, evaluation, script.best)


def _scored(
    sha256: str, vector: Tensor, evaluation: Evaluation | None, best: str
) -> CandidateScored:
    """`best` is the metric, with its sign."""
    if evaluation is None:
        return CandidateScored(sha256, sketch(vector))
    if evaluation.is_of_other_weights:
        return CandidateScored(sha256, sketch(vector), is_of_other_weights=True)
    scores = evaluation.scores
    counts = (evaluation.counted,) if scores is None else tuple(scores.counts["all"])
    score = evaluation.metrics.get(best[1:])
    is_lower_bound = scores is None and not 0 < evaluation.samples == evaluation.counted
    return CandidateScored(
        sha256, sketch(vector), score, evaluation.samples, counts, is_lower_bound
    )


def _export(command: ChooseCandidate, vector: Tensor, model: LocalModel, run: Path) -> Exported:
    """Write the file with the owners' mean, and without any metric of this owner alone."""
    metadata = meaning_of(model.job, model.data) | origin(
        model.job,
        run=run.name,
        round=command.round,
        trained=model.earlier_rounds + command.round,
        figures={"figures": {command.metric: command.score}},
        which=BEST,
        chosen_on=SAME,
    )
    size = checkpoint.export(Path(command.path), NamedTensors(model.layout, vector), metadata)
    candidates.mark_chosen(run, command)
    return Exported(command.path, size)
