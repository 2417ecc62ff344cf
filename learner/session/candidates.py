"""Answers the commands of `learner.protocol.candidates`, in a job for scripts."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from torch import Tensor

from learner.errors import LearnerError
from learner.exchange.rounds.merging import sketch
from learner.metadata.model_figures import BEST, SAME
from learner.model.origin import origin
from learner.protocol.messages import (
    CandidateScored,
    ChooseCandidate,
    Exported,
    KeepCandidate,
    ScoreCandidate,
)
from learner.script import candidates
from learner.script.trainer import ScriptTrainer
from learner.session.background_files import BackgroundFiles, Changes
from learner.session.files import meaning_of
from learner.session.local_model import LocalModel
from learner.training.evaluation import Evaluation, scored

CandidateCommand = KeepCandidate | ScoreCandidate | ChooseCandidate


def answer(
    command: CandidateCommand, model: LocalModel, run: Path, background: BackgroundFiles
) -> CandidateScored | Exported:
    """`run` is the folder of the run's checkpoints. Raises LearnerError."""
    script = model.trainer
    if not isinstance(script, ScriptTrainer):
        raise LearnerError("job", "this command needs a job for scripts")
    if isinstance(command, KeepCandidate):
        if not script.attached.is_joint:
            return CandidateScored()
        path = candidates.path_of(run, candidates.sha256_of(script.x[0]))
        reply = _scored(path.name, script.x[0], model.evaluation, script.attached.hello.best)
        script.scores.keep_personal(command.key, command.kept)
        background.wait_for_path(path)
        try:
            file = candidates.NewCandidate(path, script.x[0])
            pending = background.write(file, in_background=command.in_background)
        except LearnerError as error:  # the score still counts, and the others have the file
            return replace(reply, why_unwritten=str(error))
        return replace(reply, pending=pending)
    if isinstance(command, ChooseCandidate):
        return _export(command, model, run, background)
    vector = candidates.read(run, command.sha256, model.layout.dimension)
    evaluation = script.scores.evaluate_candidate(
        command.key, candidates.path_of(run, command.sha256)
    )
    if evaluation is not None:
        evaluation = scored(evaluation, model.scoring, model.data)
    return _scored(command.sha256, vector, evaluation, script.attached.hello.best)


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


def _export(
    command: ChooseCandidate, model: LocalModel, run: Path, background: BackgroundFiles
) -> Exported:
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
    background.wait_for_path(Path(command.path))
    file = candidates.NewBestModel(run, command, model.layout, metadata)
    pending = background.write(file, in_background=command.in_background, changes=Changes.NEVER)
    return Exported(command.path, file.contents.size_bytes, pending=pending)
