"""The evaluation of a study's model on the records of all sites (`study.evaluation`).

`answers` lets each model predict records that it has not seen, with a `plan` for their `training`.
`figures` turns the predictions into metrics, which are `ratios` of totals; `bins` ranks the records
of different sites.
"""

from __future__ import annotations

from torch import nn

from learner.data.dataset import Dataset
from learner.job.settings import Job
from learner.metadata.study_evaluation import StudyEvaluation
from learner.statistics.computation import Computation, Group
from learner.statistics.evaluation.answers import answers_of
from learner.statistics.evaluation.figures import figures_of
from learner.training.evaluation import scoring_of


def evaluate(
    job: Job, data: Dataset, model: nn.Module, group: Group
) -> Computation[StudyEvaluation]:
    """`data` are this site's, and `model` is the final joint one. What cannot be computed is named
    in the result's notes."""
    answers = yield from answers_of(job, data, model, group)
    return (yield from figures_of(answers, scoring_of(job, data), job, group))
