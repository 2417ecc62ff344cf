"""Finds the settings of a job that a peer with an older protocol version does not know.

Such a peer would refuse the whole job. So `spreading` calls `unknown_to` for each neighbour before
it submits a job. A job that leaves all new settings at their defaults has the same text as in
earlier releases (`Job.to_json`), and every peer can read it.

An older peer can still join later. If its release lacks the job's secure aggregation, `offer_to`
tells it to upgrade, and does not give it the job.
"""

from __future__ import annotations

import json

from daemon.job.state.approved_members import SUMS_SINCE
from daemon.job.state.messages import JobOffer
from gossipd.bases.pin import PROCESSOR
from gossipd.tasks.metrics import METRICS
from learner.job.algorithms import SCAFFOLD
from learner.job.columns import later_than
from learner.job.combinations import added_in_13, refused_in_17
from learner.job.secure_sums import SUM_PLANS_SINCE
from learner.job.settings import Job
from learner.schema import declared

UPGRADE = "upgrade gossipd to take part, because this job has secure aggregation"


def offer_to(version: int, job: Job, offer: JobOffer) -> JobOffer:
    """Return the message that sends `job` to a peer of this protocol version.

    If the peer is too old for the job's secure aggregation, the message only advises an upgrade.
    Earlier releases have no message for such advice, but they log each unknown key of a job as a
    warning. So the advice is sent as such a key.
    """
    if version >= SUMS_SINCE or not job.privacy.secure_aggregation:
        return offer
    return JobOffer(offer.version, json.dumps({UPGRADE: True}), offer.proof)


def unknown_to(version: int, job: Job) -> list[str]:
    """List what `job` uses and protocol version `version` does not have.

    An entry is a setting ("training.passes"), a value ("gossip.wire=sparse") or a short phrase."""
    return [
        *_unknown_settings(version, job),
        *later_than(version, job.data.columns),  # newer ways to describe a table's columns
        *_unknown_combinations(version, job),
    ]


def _unknown_settings(version: int, job: Job) -> list[str]:
    """List the job's settings and values that the schema marks as newer than `version`."""
    unknown = []
    for setting in declared(Job):
        value = setting.value_in(job)
        if setting.since > version and value != setting.default:
            unknown.append(setting.name)
        used_values = value if isinstance(value, tuple) else (value,)
        for choice, since in setting.values_since.items():
            if since > version and choice in used_values:
                unknown.append(f"{setting.name}={choice}")
    return unknown


def _unknown_combinations(version: int, job: Job) -> list[str]:
    """List the uses of settings that `version` knows, but does not support in this way."""
    unknown = []
    base = job.model.pinned
    if version < SUM_PLANS_SINCE and job.plan.auto and job.privacy.secure_aggregation:
        unknown.append("plan.auto with secure aggregation")
    if version < 22 and job.training.delay and job.algorithm.name == SCAFFOLD:
        unknown.append("training.delay with scaffold")
    if version < 20 and job.training.round_s and job.trains_script:
        unknown.append("training.round_s with a training script")
    if version < 19 and base.get("gated"):
        unknown.append("a gated base")
    if version < 19 and PROCESSOR in base.get("files", ()):
        unknown.append(f"a base with {PROCESSOR}")
    if version < 18 and job.training.delay and not job.trains_script:
        unknown.append("training.delay without a training script")
    if 16 <= version < 18 and job.training.best_by in METRICS and not job.trains_script:
        # These versions have the setting, but do not compute that metric.
        unknown.append(f"training.best_by={job.training.best_by}")
    if 16 <= version < 26 and job.training.best_by.startswith("+"):
        unknown.append(f"training.best_by={job.training.best_by}")
    if version < 13:
        unknown += added_in_13(job)
    elif version <= 17:
        unknown += refused_in_17(job)
    return unknown
