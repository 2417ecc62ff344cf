"""Evaluates a study's model on the records of all sites (the setting `study.evaluation`).

Records and predictions stay at their sites. The modules, in the order of their use:
- `trainings` chooses between cross-validation and held-out records, by what the sites can afford;
- `training` trains the models for that;
- `answers` lets each model predict records that it has not seen;
- `ratios` writes each metric as a ratio of sums over records;
- `pooled` has the metrics and plots that compare records of different sites, which `bins` ranks;
- `figures` sums all of this over the sites, and `intervals` adds confidence intervals.

It compares four models. JOINT is trained by all sites, ALONE by each site for itself, and NEW_SITE
by all sites except the one whose records it predicts. CONSTANT is each site's constant answer.

In the plural, `groups` are groups of records. A *question* is one yes/no prediction, such as "is
this record of class 3?", or one predicted number. Two classes are a single question, and a
multi-label task has one for each label. The events are the records whose true answer is yes.
"""

from __future__ import annotations

from torch import nn

from gossipd_study.answer.study_evaluation import StudyEvaluation
from gossipd_study.statistics.computation import Computation, Group
from gossipd_study.statistics.evaluation.answers import answers_of
from gossipd_study.statistics.evaluation.figures import figures_of
from learner.data.dataset import Dataset
from learner.job.settings import Job
from learner.training.evaluation import scoring_of


def evaluate(
    job: Job, data: Dataset, model: nn.Module, group: Group
) -> Computation[StudyEvaluation]:
    """Evaluate the final joint `model`, together with the other sites of the `group`.

    `data` are this site's. What cannot be computed is named in the result's notes."""
    answers = yield from answers_of(job, data, model, group)
    return (yield from figures_of(answers, scoring_of(job, data), job, group))
