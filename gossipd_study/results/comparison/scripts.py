"""Compares a script's models, from the outputs that its `evaluate` gave for each.

`gossipd.script.metrics.comparison` writes those outputs. gossipd cannot see which records a script
holds out. So it checks what it can: the script must give the same targets for all models, and for
the joint model the figures that it gave in the network.
"""

from __future__ import annotations

import json
import math
from pathlib import Path
from typing import Any

import torch

from gossipd.tasks.scoring import Predictions, Scoring
from gossipd_study.results.comparison.figures import ALONE, CONSTANT, result
from gossipd_study.results.comparison.models import facts_in, is_chosen_apart
from learner.data import dataset as data
from learner.data.held_out.choosing import choosing
from learner.errors import LearnerError
from learner.job.reading import MAX_WHOLE_JOB_BYTES, job_from_json
from learner.metadata.model_figures import BEST, LAST
from learner.script.answers import evaluation_of
from learner.training.evaluation import Evaluation, scoring_of

TOLERANCE = 0.02  # for rounding on another device
AS_IT_IS = (
    "Alone, the script ran as it is; with other settings it may do better. The constant answer is"
    " that of the held-out targets."
)
OTHER_RECORDS = (
    "the script's `evaluate` gives other targets each time, so models cannot be compared record by"
    " record; let it go through the same held-out records in the same order"
)
OTHER_FIGURES = (
    "for the joint model, the script's `evaluate` now gives the {} {:.4g}, but gave {:.4g} in the"
    " network. If it holds out other records in each run, the joint model has trained on them: give"
    " its split a fixed seed, and run it with the arguments that it had in the network"
)


def compared_script(folder: Path) -> dict[str, Any]:
    """Return a comparison (`figures`) for the outputs in `folder`. Raises LearnerError.

    Its about.json has the `job`, its `round`, whether there were `partners`, and the figures that
    are `expected` of the last model."""
    about = json.loads((folder / "about.json").read_text(encoding="utf-8"))
    job = job_from_json(about["job"], source="the job", limit=MAX_WHOLE_JOB_BYTES)
    scoring = scoring_of(job, data.load(job.data, "none", "", job.seed))
    best = facts_in(folder / f"{BEST}.safetensors")
    seen: dict[str, Predictions] = {}
    for name in (ALONE, LAST, BEST) if is_chosen_apart(best) else (ALONE, LAST):
        if not (file := folder / f"{name}.json").exists():
            continue
        evaluation, problem = evaluation_of(
            json.loads(file.read_text(encoding="utf-8")), job.data.task
        )
        if evaluation.predictions is None:
            raise LearnerError(
                "script", problem or f"evaluate gave no outputs for the {name} model"
            )
        seen[name] = evaluation.predictions
        if not torch.equal(seen[name].y, seen[ALONE].y):
            raise LearnerError("script", OTHER_RECORDS)
        if name == LAST:
            _check(about["expected"], evaluation, scoring, seen[name])
    records = seen[ALONE]
    half = choosing(records.y, records.groups, scoring.task)
    if not half.any():
        seen.pop(BEST, None)
    comparison = result(
        scoring,
        {CONSTANT: scoring.constant(records, records.y), **seen},
        classes=job.data.classes if len(job.data.classes) == records.width else (),
        choosing=half,
        is_last_chosen=bool(job.training.patience and half.any()),
        has_partners=about["partners"],
    )
    for name, number in ((LAST, about["round"]), (BEST, best.get("trained"))):
        comparison["models"].get(name, {})["round"] = number
    return comparison | {
        "round": about["round"],
        "rounds": {},
        "training": None,
        "notes": [AS_IT_IS],
    }


def _check(
    expected: dict[str, float | None], evaluation: Evaluation, scoring: Scoring, seen: Predictions
) -> None:
    for name, own in (("loss", evaluation.loss), ("accuracy", evaluation.accuracy)):
        now = scoring.figure(name, seen) if own is None else own
        before = expected.get(name)
        if before is not None and not math.isclose(now, before, rel_tol=TOLERANCE, abs_tol=1e-4):
            raise LearnerError("script", OTHER_FIGURES.format(name, now, before))
