"""The merge at the end of a job: exchanges that average the models, and nothing else.

After the last round of training, the models of peers with unequal data differ, and their average is
better than each of them. Over the graph `base-k` with one partner, every peer gets this average in
about 2·log₂ n exchanges (Zhu et al., "On the surprising effectiveness of a single global merging in
decentralized learning", ICLR 2026).

Rules kept here:
- if the job gives the edges of its graph, others may be forbidden: a spanning tree of it averages
  exactly as well;
- a robust rule needs several neighbours to find Byzantine peers. Such jobs merge over their usual
  graph, which only brings the models closer;
- values are sent exactly. Only a job that sends few of them in a round (`topk`, `sparse`) rounds
  them to 8 bits;
- sums in another order round differently. So of two models that count as equal, both peers keep the
  one with the lower digest, until all have the same bits. Rounded values rule that out;
- a job that sends models by fragments merges them like that, too: one fragment in each step, and
  all of them with the same partners.
"""

from __future__ import annotations

import math
from dataclasses import replace

from learner.job.settings import Algorithm, Job

# The merge repeats the exactly averaging graph at most so many times: if all exchanges succeed, the
# models are equal after the first time, and have the same bits after one or two more.
MAX_PASSES = 8
# Models count as equal up to this distance, relative to their norm, for each wire format.
EQUAL = {"fp32": 1e-5, "int8": 0.03}


def robust_exchanges(count: int) -> int:
    """How often so many peers exchange their models in the merge of a job with a robust rule."""
    return 2 * math.ceil(math.log2(max(2, count)))


def merging_job(job: Job) -> Job:
    """The job whose exchanges merge the models of `job`."""
    wire = "int8" if job.gossip.sends_changes else "fp32"
    return replace(
        job,
        algorithm=Algorithm(name="dpsgd"),
        training=replace(job.training, mode="sync"),
        gossip=replace(job.gossip, wire=wire),
    )


def why_models_differ(job: Job, *, is_merged: bool) -> str:
    """Say why a job does not leave the same bits at all peers; '' if it does."""
    if job.privacy.secure_aggregation:
        return ""
    if not is_merged:
        return "the job has no merge (training.merge)"
    if job.robust.active:
        return "a merge with a robust rule only brings them closer"
    if job.gossip.sends_changes:
        return f"a merge with gossip.wire {job.gossip.wire} rounds them"
    return ""
