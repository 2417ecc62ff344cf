"""Which settings of a job a peer of an older protocol version does not know.

Rules kept here:
- such a peer refuses the whole job, so it cannot be submitted while a neighbour is too old for it;
- a job that uses no new setting has the same text as in earlier releases
  (`learner.job.settings.LATER`), and every peer can read it;
- a peer that joins later and has no secure aggregation is told to upgrade, and gets no such job.
"""

from __future__ import annotations

import json
from collections.abc import Mapping

from daemon.job.state.approved_members import SUMS_SINCE
from daemon.job.state.messages import MERGES_SINCE, PREPARATION_SINCE, JobOffer
from gossipd.tasks.metrics import METRICS
from learner.job.columns import group_column, later_keys
from learner.job.combinations import added_in_13, refused_in_17
from learner.job.settings import Job
from learner.schema import as_table

GROUPS_SINCE = 18
# The protocol version that added a setting ("training.delay") or a value ("gossip.wire=bf16"), for
# all that came after version 12.
ADDED_IN: dict[str, int] = dict.fromkeys(
    ("data.image_white", "data.image_colours", "data.columns", "data.attached", "data.source=own"),
    13,
) | {
    "data.preparation": PREPARATION_SINCE,
    "data.groups": GROUPS_SINCE,
    "data.event": 18,
    "model.freezing": 18,
    "model.pinned": 18,
    "data.target=survival": 18,
    "model.name=table": 18,
    "model.name=convnet": 18,
    "data.augment=shift": 18,
    "model.base": 18,
    "optimizer.base_share": 18,
    "optimizer.penalty": 18,
    "optimizer.scaling": 18,
    "partition.overlap": 18,
    "training.passes": 18,
    "training.rows": 18,
    "training.round_s": 18,
    "privacy.secure_aggregation": SUMS_SINCE,
    "model.code": 17,
    "model.attached": 17,
    "training.merge": MERGES_SINCE,
    "training.patience": 16,
    "training.best_by": 16,
    "model.personal": 16,
    "gossip.wire=sparse": 15,
    "gossip.wire=auto": 15,
    "algorithm.name=exact-diffusion": 15,
}

UPGRADE = "upgrade gossipd to take part, because this job has secure aggregation"


def offer_to(version: int, job: Job, offer: JobOffer) -> JobOffer:
    """The offer of `job` for a peer of this protocol version. Earlier releases have no message for
    "upgrade", but they log each unknown key of a job as a warning, so the advice is such a key."""
    if version >= SUMS_SINCE or not job.privacy.secure_aggregation:
        return offer
    return JobOffer(offer.version, json.dumps({UPGRADE: True}), offer.proof)


def unknown_to(version: int, job: Job, added_in: Mapping[str, int] = ADDED_IN) -> list[str]:
    """The settings that `job` uses and protocol version `version` does not have."""
    table, default = as_table(job), as_table(Job())
    unknown = [
        name
        for name, added in added_in.items()
        if added > version and _uses(table, default, *name.partition("=")[::2])
    ]
    if version < GROUPS_SINCE and group_column(job.data.columns):
        unknown.append('a column of kind "group"')
    if version < 18:
        unknown += later_keys(job.data.columns)
        if job.training.delay and not job.trains_script:
            unknown.append("training.delay without a training script")
    if 16 <= version < 18 and job.training.best_by in METRICS and not job.trains_script:
        unknown.append(f"training.best_by={job.training.best_by}")  # they do not compute it
    if version < 13:
        return unknown + added_in_13(job)
    return unknown + (refused_in_17(job) if version <= 17 else [])


def _uses(table: dict[str, object], default: dict[str, object], key: str, value: str) -> bool:
    """Whether the setting `key` equals or lists `value`; without a `value`, whether it differs from
    the default."""
    mine, usual = (_get(source, key) for source in (table, default))
    if value and isinstance(mine, list | tuple):
        return value in mine
    return str(mine) == value if value else mine != usual


def _get(table: object, key: str) -> object:
    for part in key.split("."):
        assert isinstance(table, dict)
        table = table[part]
    return table
