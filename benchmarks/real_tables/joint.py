"""The joint model, made by the product: its draft, each site's own split, the laboratory's rounds,
an export, and the reader of `gossipctl predict`."""

from __future__ import annotations

import tempfile
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy
import torch

import gossipd
from benchmarks.real_tables.tables import TEST, Table, site_files
from gossipd.inputs.columns import folded, yes_or_no
from gossipd_study.drafts.drafted_job import draft_job
from gossipd_study.results.new_records import portions
from learner.data import dataset
from learner.data.dataset import Dataset
from learner.job.columns import OwnTable
from learner.job.reading import job_from_toml
from learner.job.settings import Job
from learner.lab.conditions import Conditions
from learner.lab.rounds import Lockstep
from learner.lab.sums import MaskedSums
from learner.lab.weights import Weights
from learner.model import checkpoint
from learner.session.files import meaning_of


def drafted(table: Table, founder: Path, owners: int, seed: int, kind: str = "") -> Job:
    """The job of `gossipd init`, unchanged but for the seed. `kind` is its --kind."""
    own = OwnTable(**table.own)
    text = draft_job(f"csv:{founder}", [table.target], kind, own, owners, time=table.time)
    return replace(job_from_toml(text, source="job.toml"), seed=seed)


def answers(job: Job, folder: Path, own: OwnTable, classes: Sequence[str]) -> Any:
    """What the model of all sites says of the test rows: the probabilities of the `classes` [n, k],
    or else its one answer [n]. Raises LearnerError if a site's table does not fit the job."""
    sites = [
        dataset.load(job.data, f"csv:{file}", "", job.seed, own) for file in site_files(folder)
    ]
    with tempfile.TemporaryDirectory() as name:
        file = Path(name, "joint.safetensors")
        checkpoint.export(file, trained(job, sites), meaning_of(job, sites[0]))
        model = gossipd.load(file)
    x = torch.cat([portion.x for portion in portions(model, str(folder / TEST), own, (), [])])
    with torch.no_grad():
        said = model.answers(model.network()(x))
    if not model.classes:
        return numpy.array([next(iter(one.values())) for one in said])
    names = {_meaning(name): name for name in model.classes}
    return numpy.array([[one[names[_meaning(name)]] for name in classes] for one in said])


def _meaning(word: str) -> float | str:
    """Equal for a table's word and the job's: Yes, Y and yes."""
    return yes_or_no(word) or folded(word)


def trained(job: Job, sites: Sequence[Dataset]) -> torch.nn.Module:
    """The model with which all peers end. Each holds out some rows, as a daemon does."""
    together = replace(
        sites[0],
        x_train=torch.cat([torch.as_tensor(site.x_train) for site in sites]),
        y_train=torch.cat([site.y_train for site in sites]),
        train_groups=None,
    )
    parts = torch.split(torch.arange(len(together.y_train)), [len(one.y_train) for one in sites])
    return trained_on(job, together, parts)


def trained_on(job: Job, together: Dataset, parts: Sequence[torch.Tensor]) -> torch.nn.Module:
    """The same for peers that have these `parts` of the training records."""
    if job.privacy.secure_aggregation:
        peers: Lockstep = MaskedSums(job, together, parts)
    else:
        weights = Weights(job, len(parts), seed=str(job.seed))
        peers = Lockstep(job, together, parts, weights=weights, conditions=Conditions())
    for _ in range(job.training.rounds):
        peers.step()
    peers.merge()
    return peers.peer_batches[0].trainer.module()
