"""The models of a comparison: read the joint ones, train the others, and let them answer."""

from __future__ import annotations

import json
import time
from collections.abc import Collection
from dataclasses import replace
from pathlib import Path
from typing import Any

import safetensors
import torch

from gossipd.inputs.metadata_keys import METADATA
from gossipd.tasks.scoring import Predictions
from gossipd.tasks.withholding import MIN_RECORDS, why_withheld
from gossipd_study.results.comparison import candidates
from gossipd_study.results.comparison.figures import ALONE, AT_HOME, CONSTANT, counts, result
from gossipd_study.results.comparison.tuning import Tuned, tuned
from learner.data import dataset as data
from learner.data import partition
from learner.data.dataset import Dataset
from learner.errors import LearnerError
from learner.job.columns import OwnTable
from learner.job.reading import MAX_WHOLE_JOB_BYTES, job_from_json
from learner.job.settings import Job, Privacy
from learner.metadata.model_figures import BEST, LAST, OTHER, SAME
from learner.model import checkpoint, model_file
from learner.model.model_file import Found
from learner.model.origin import origin
from learner.session.files import meaning_of
from learner.training.assembly import one_peer_on
from learner.training.device import choose
from learner.training.evaluation import baseline_of, predictions, scoring_of
from learner.training.objective import Objective
from learner.training.trainer import Trainer

HOME_TIME = 0.25  # its share of the time limit
NOT_PRIVATE = (
    "the job is private, and this model is trained without noise, so it is not exported. Take the"
    " joint one: gossipctl model export FILE"
)
OTHER_SPLIT = (
    "the data are not those that the learner has read, so it is not known which records were held"
    " out. Let it read them again: gossipctl train stop, gossipctl train start"
)
OLDER_BEST = (
    "The best model is left out: it was chosen on all held-out records, so none are left to report"
    " it."
)


def compared(
    folder: Path,
    limit_s: float,
    *,
    train: Collection[str] = (AT_HOME, ALONE),
    export: bool = False,
    only: Collection[str] | None = None,
) -> dict[str, Any]:
    """Return a comparison (`figures`) for the files that the daemon wrote into `folder`.

    `train` names the models to train, and `export` writes them there as NAME.safetensors. `only`:
    the figures that are wanted, None for all. Raises LearnerError."""
    about = json.loads((folder / "about.json").read_text(encoding="utf-8"))
    posted = job_from_json(about["job"], source="the job", limit=MAX_WHOLE_JOB_BYTES)
    if posted.trains_script:
        message = "the job trains a script, so say which one: gossipctl compare train.py"
        raise LearnerError("job", message)
    if export and posted.privacy.active:
        raise LearnerError("job", NOT_PRIVATE)
    job = replace(posted, privacy=Privacy())  # these models stay on this machine
    site = facts_in(folder / f"{LAST}.safetensors").get("figures_at", "")
    own = replace(_own_data(job, about, folder), site=site)
    began = time.monotonic()
    scoring = scoring_of(job, own)
    trained = about["round"]

    def answers(module: torch.nn.Module) -> Predictions:
        objective = Objective.of(job)
        return predictions(
            module.to(device), own.x_test, own.y_test, own.test_groups, objective=objective
        )

    seen: dict[str, Predictions] = {}
    tuned_models: dict[str, Tuned] = {}
    device = choose(about.get("device", "auto"))
    trainer = one_peer_on(job, own, 0, device)
    best = facts_in(folder / f"{BEST}.safetensors")
    notes = []
    if trained:
        last = _joint(folder, LAST, trainer)
        seen[LAST] = answers(trainer.module())
        if is_chosen_apart(best) and own.choosing.any():
            _joint(folder, BEST, trainer)
            seen[BEST] = answers(trainer.module())
        elif best and best.get("chosen_on", SAME) == SAME:
            notes.append(OLDER_BEST)
        if AT_HOME in train:
            ways = candidates.for_home(job, own, trained)
            until = began + HOME_TIME * limit_s
            tuned_models[AT_HOME] = tuned(
                ways, own, scoring, until=until, start=last, device=device
            )
    if ALONE in train:
        ways = candidates.for_alone(job, own, trained)
        tuned_models[ALONE] = tuned(ways, own, scoring, until=began + limit_s, device=device)
    seen |= {name: answers(tuned_model.module) for name, tuned_model in tuned_models.items()}
    nothing = Predictions(torch.zeros(len(own.y_test), own.classes), own.y_test, own.test_groups)
    comparison = result(
        scoring,
        {CONSTANT: scoring.constant(nothing, own.y_train), **seen},
        classes=own.class_names,
        choosing=own.choosing,
        is_last_chosen=bool(trained and job.training.patience and own.choosing.any()),
        has_partners=about.get("partners", True),
        is_alone_finished=ALONE in tuned_models
        and tuned_models[ALONE].effort[0] == tuned_models[ALONE].effort[1],
        only=only,
    )
    for name, number in ((LAST, trained), (BEST, best.get("trained"))):
        comparison["models"].get(name, {})["round"] = number
    for name, tuned_result in tuned_models.items():
        comparison["models"][name]["picked"] = tuned_result.picked
        if export:
            _export(folder / f"{name}.safetensors", name, tuned_result, own, about, comparison)
    names = own.class_names or [str(number) for number in range(own.classes)]
    return comparison | {
        "round": trained,
        "rounds": {name: list(tuned_model.effort) for name, tuned_model in tuned_models.items()},
        "training": counts(scoring, own.y_train, own.train_groups, names),
        "fingerprint": own.fingerprint,
        "data_changed": own.changed,
        "grouped_by": own.grouped_by,
        "held_out_by": own.held_out_by,
        "missing": dict(own.missing),
        "rows_without_target": own.rows_without_target,
        "private": posted.privacy.active,
        "notes": notes,
        "seconds": time.monotonic() - began,
    }


def facts_in(file: Path) -> dict[str, Any]:
    """What an exported file says of its model; {} without a file. Raises LearnerError."""
    if not file.exists():
        return {}
    try:
        with safetensors.safe_open(file, framework="pt") as opened:
            return dict(json.loads((opened.metadata() or {}).get(METADATA, "{}")))
    except (safetensors.SafetensorError, ValueError, TypeError) as error:
        raise LearnerError("model", f"the daemon's {file.name} cannot be read: {error}") from None


def is_chosen_apart(facts: dict[str, Any]) -> bool:
    """Whether a file has a best model that was chosen on the records for choosing only."""
    return (facts.get("which"), facts.get("chosen_on")) == (BEST, OTHER)


def _own_data(job: Job, about: dict[str, Any], folder: Path) -> Dataset:
    """This peer's training records, and the held-out ones."""
    source = about["source"]
    own = OwnTable(**about["own"])
    whole = data.load_job(
        job, source, about["data_dir"], own, folder, bases_dir=about.get("bases", "")
    )
    if about.get("fingerprint") not in (None, "", whole.fingerprint) and not whole.changed:
        raise LearnerError("data", OTHER_SPLIT)
    if not len(whole.y_test):
        raise LearnerError("data", "there are no held-out records to compare models on")
    return whole if source else partition.take(whole, job.partition, about["part"] or 0, job.seed)


def _joint(folder: Path, name: str, trainer: Trainer) -> Found:
    """Put a joint model into the trainer. Only an exported file has the buffers that peers keep."""
    module = trainer.module()
    layout = trainer.layout
    if (file := folder / f"{name}.safetensors").exists():
        weights = model_file.read(file, module, layout)
    else:
        vector = torch.frombuffer(bytearray((folder / "own.000").read_bytes()), dtype=torch.float32)
        weights = Found(vector, {key: kept.clone() for key, kept in layout.kept(module).items()}, 1)
    layout.put_kept(module, weights.kept)
    trainer.put(weights.vector[None])
    return weights


def _export(
    file: Path,
    name: str,
    tuned_model: Tuned,
    own: Dataset,
    about: dict[str, Any],
    comparison: dict[str, Any],
) -> None:
    """Write a model as the learner would, with its name and the figures that are not withheld."""
    job = tuned_model.choice.candidate.job
    model = comparison["models"][name]
    least = about.get("least_records", MIN_RECORDS)
    count = model["counts"]
    of_classes = [row["groups"] for row in count["classes"]]
    figures = {key: figure["value"] for key, figure in model["figures"].items()}
    withheld = [key for key in figures if why_withheld(key, least, count["groups"], of_classes)]
    figures = {key: value for key, value in figures.items() if key not in withheld}
    metadata: dict[str, Any] = {"figures": figures and figures | {"records": count["records"]}}
    facts = origin(
        job,
        run=about.get("run", ""),
        round=tuned_model.choice.rounds,
        trained=tuned_model.choice.rounds + (about["round"] if name == AT_HOME else 0),
        figures=metadata | ({"withheld": withheld} if withheld else {}),
    )
    named = {"which": name, "chosen_on": comparison["chosen_on"], "picked": tuned_model.picked}
    meaning = meaning_of(job, own) | baseline_of(tuned_model.module, job, own, least)
    checkpoint.export(file, tuned_model.module, meaning | facts | named)
