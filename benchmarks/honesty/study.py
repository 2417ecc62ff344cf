"""One trial of a study's evaluation: the sites train the job that `gossipd init` drafts, unchanged,
and cross-validate it.

The truth of "last" is that of the final model, which is none of the five that were validated. The
truth of "alone" is the mean of the models that the sites have trained alone.

Such a trial takes a CPU minute or more. One with a briefly trained linear model takes seconds. It
checks the intervals' formulas, but says nothing about the drafted network.
"""

from __future__ import annotations

import statistics
import tempfile
from collections.abc import Sequence
from dataclasses import asdict, replace
from pathlib import Path

import numpy
import torch
from torch import nn

from benchmarks.honesty.scenarios import TARGET, TRUE_GAIN, Scenario, save
from benchmarks.honesty.trials import Trial, as_arrays, truth
from gossipd_study.answer.study_evaluation import ALONE, CONSTANT, CROSS_VALIDATION, StudyEvaluation
from gossipd_study.drafts.drafted_job import draft_job
from gossipd_study.statistics.computation import Computation, Group, run_together
from gossipd_study.statistics.evaluation.answers import Answers, cross_validated
from gossipd_study.statistics.evaluation.figures import figures_of
from gossipd_study.statistics.evaluation.trainings import trainings_for
from learner import algorithms
from learner.data.dataset import Dataset, load_job
from learner.job.columns import OwnTable
from learner.job.reading import job_from_toml
from learner.job.settings import Job
from learner.training.assembly import one_peer_on
from learner.training.evaluation import scoring_of

# A study's gain is the mean over all records, and a large site gains nothing. So for a true gain,
# all sites are small: in a fold, each trains on as many records as the scenario's owner.
SMALL_SITES = (34,) * 6
# Fresh records for each of the study's. With twice as many, the truth's noise would make a right
# interval cover in only 89 % of the trials.
FRESH = 15


def trial(scenario: Scenario, seed: int, *, is_linear: bool = False) -> Trial:
    """Equal seeds give equal trials."""
    random = numpy.random.default_rng([seed, *scenario.name.encode()])
    two = scenario.patients + scenario.added, scenario.partner_patients
    sizes = SMALL_SITES if scenario is TRUE_GAIN else two
    sites = tuple(f"site {number}" for number in range(len(sizes)))
    with tempfile.TemporaryDirectory(prefix="honesty-") as folder:
        sources = {
            site: save(scenario.table(size, random), Path(folder, f"{site}.parquet"))
            for site, size in zip(sites, sizes, strict=True)
        }
        text = draft_job(sources[sites[0]], [TARGET], "", OwnTable(), len(sites), sites=sites)
        job = job_from_toml(text, source="job.toml")
        job = replace(job, seed=seed, study=replace(job.study, evaluation=CROSS_VALIDATION))
        if is_linear:
            brief = replace(job.training, rounds=10, local_steps=3, passes=0, batch_size=256)
            job = replace(job, model=replace(job.model, name="linear"), training=brief)
        data = [replace(load_job(job, source), site=site) for site, source in sources.items()]
    final, groups = trained(job, data), [Group(sites, own, 10) for own in range(len(sites))]
    answers = run_together([_answers(job, *one) for one in zip(data, final, groups, strict=True)])
    scoring = scoring_of(job, data[0])
    found, *_ = run_together([figures_of(answers[one.own], scoring, job, one) for one in groups])
    x, y = as_arrays(scenario.table(FRESH * sum(sizes), random, rows=1), job)
    parts = zip(final, torch.split(x, [FRESH * size for size in sizes]), strict=True)
    with torch.no_grad():
        last = truth(torch.cat([model(part) for model, part in parts]), y, job)
    each = [(truth(model(x), y, job), len(one.y)) for one in answers for model in one.models[ALONE]]
    figures, weights = zip(*each, strict=True)
    alone = {key: statistics.fmean([one[key] for one in figures], weights) for key in last}
    return Trial(_as_comparison(found), {"last": last, "alone": alone})


def _answers(job: Job, data: Dataset, model: nn.Module, group: Group) -> Computation[Answers]:
    """The product's plan, without the models that leave out a site. They are not checked here, and
    do not change the others."""
    plan = yield from trainings_for(job, data, sum(map(torch.numel, model.parameters())), group)
    if plan.together is None:
        raise RuntimeError(" ".join(plan.notes))
    found = yield from cross_validated(plan.together, data, replace(plan, leaves_out=False), group)
    if isinstance(found, str):
        raise RuntimeError(found)
    return found


def trained(job: Job, sites: Sequence[Dataset]) -> list[nn.Module]:
    """Each site's final model after the job's rounds in a complete graph."""
    trainers = [one_peer_on(job, data, part) for part, data in enumerate(sites)]
    running = [algorithms.build(trainer, job) for trainer in trainers]
    records = torch.tensor([[len(data.y_train) for data in sites]])
    for number in range(1, job.training.rounds + 1):
        for trainer in trainers:
            trainer.use_sites(int(records.sum()), len(sites))
            trainer.begin(number)
        mean = records / records.sum() @ torch.cat([one.message(number) for one in running])
        for one in running:
            one.receive(mean)
    return [trainer.module() for trainer in trainers]


def _as_comparison(found: StudyEvaluation) -> dict[str, object]:
    shown, main = asdict(found), found.main
    has_paid = all(found.joint_minus[one][main].side(main) > 0 for one in (ALONE, CONSTANT))
    models = {
        "last": {"figures": shown["figures"], "over_alone": shown["joint_minus"][ALONE]},
        "alone": {"figures": shown["within_sites"][ALONE]},
    }
    verdict = "paid" if has_paid else ""
    return {"main": main, "records": found.records, "models": models, "verdict": verdict}
