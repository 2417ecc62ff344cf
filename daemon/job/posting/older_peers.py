"""Which settings of a job a peer of an older protocol version does not know.

Rules kept here:
- such a peer refuses the whole job, so it cannot be submitted while a neighbour is too old for it;
- a job that uses no new setting has the same text as in earlier releases (`Job.to_json`), and
  every peer can read it;
- a peer that joins later and has no secure aggregation is told to upgrade, and gets no such job.
"""

from __future__ import annotations

import json

from daemon.job.state.approved_members import SUMS_SINCE
from daemon.job.state.messages import JobOffer
from gossipd.bases.pin import PROCESSOR
from gossipd.tasks.metrics import METRICS
from learner.job.columns import later_than
from learner.job.combinations import added_in_13, refused_in_17
from learner.job.settings import Job
from learner.schema import declared

UPGRADE = "upgrade gossipd to take part, because this job has secure aggregation"


def offer_to(version: int, job: Job, offer: JobOffer) -> JobOffer:
    """The offer of `job` for a peer of this protocol version. Earlier releases have no message for
    "upgrade", but they log each unknown key of a job as a warning, so the advice is such a key."""
    if version >= SUMS_SINCE or not job.privacy.secure_aggregation:
        return offer
    return JobOffer(offer.version, json.dumps({UPGRADE: True}), offer.proof)


def unknown_to(version: int, job: Job) -> list[str]:
    """The settings ("training.passes") and values ("gossip.wire=sparse") that `job` uses and
    protocol version `version` does not have."""
    unknown = []
    for setting in declared(Job):
        value = setting.value_in(job)
        if setting.since > version and value != setting.default:
            unknown.append(setting.name)
        used = value if isinstance(value, tuple) else (value,)
        later = (one for one, since in setting.values_since.items() if since > version)
        unknown += [f"{setting.name}={one}" for one in later if one in used]
    unknown += later_than(version, job.data.columns)
    if version < 19 and job.model.pinned.get("gated"):
        unknown.append("a gated base")
    if version < 19 and PROCESSOR in job.model.pinned.get("files", ()):
        unknown.append(f"a base with {PROCESSOR}")
    if version < 18 and job.training.delay and not job.trains_script:
        unknown.append("training.delay without a training script")
    if 16 <= version < 18 and job.training.best_by in METRICS and not job.trains_script:
        unknown.append(f"training.best_by={job.training.best_by}")  # they do not compute it
    if version < 13:
        return unknown + added_in_13(job)
    return unknown + (refused_in_17(job) if version <= 17 else [])
