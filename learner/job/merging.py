"""The settings of the merge at the end of a job, for daemons and the laboratory.

After the last round, the models of peers with unequal data differ, and their average is better than
each of them. The merge uses the graph `base-k`, in which a peer has one partner in each exchange.
Every peer then has the exact average after about 2·log₂ n exchanges (Zhu et al., "On the surprising
effectiveness of a single global merging in decentralized learning", ICLR 2026).

Rules kept here:
- if the job lists the edges of its graph, other connections may be forbidden. The merge then uses a
  spanning tree of that graph, which also gives the exact average;
- a robust rule needs several neighbours at once to detect bad models. Such jobs merge over their
  usual graph, which only brings the models closer;
- values are sent as float32. Only a job with top-k compression (`topk`, `sparse`) rounds them to 8
  bits;
- each peer adds the models in another order, so the averages differ in their last bits. So if two
  partners' models count as equal, both keep the one with the lower digest, until all have the same
  bits. This is not possible with 8 bits;
- a job with fragments exchanges each of them with a partner, before it goes on to the next partner.
"""

from __future__ import annotations

import math
from dataclasses import replace

from learner.job.settings import Algorithm, Job

# A *pass* is one sequence of exchanges that gives the exact average. If they all succeed, the
# models are equal after the first pass, and have the same bits after one or two more.
MAX_PASSES = 8
# Models count as equal up to this distance, relative to their norm, for each wire format.
EQUAL = {"fp32": 1e-5, "int8": 0.03}


def robust_exchanges(count: int) -> int:
    """Return the number of exchanges in the merge of `count` peers with a robust rule."""
    return 2 * math.ceil(math.log2(max(2, count)))


def merging_job(job: Job) -> Job:
    """Return a variant of `job` whose rounds only average the models, as the merge needs it."""
    wire = "int8" if job.gossip.sends_changes else "fp32"
    return replace(
        job,
        algorithm=Algorithm(name="dpsgd"),
        training=replace(job.training, mode="sync"),
        gossip=replace(job.gossip, wire=wire),
    )


def why_models_differ(job: Job, *, is_merged: bool) -> str:
    """Say why the peers do not end a job with bit-identical models; '' if they do."""
    if job.privacy.secure_aggregation:
        return ""
    if not is_merged:
        return "the job has no merge (training.merge)"
    if job.robust.active:
        return "a merge with a robust rule only brings them closer"
    if job.gossip.sends_changes:
        return f"a merge with gossip.wire {job.gossip.wire} rounds them"
    return ""
