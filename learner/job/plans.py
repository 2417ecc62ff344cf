"""Decides which jobs can have a plan, and what follows from it.

`learner.job.planning` computes the plan.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from learner.job.algorithms import SCAFFOLD
from learner.job.planning import Owner, Plan, Workload, longest_span, plan_exchange
from learner.job.sections.plan import MIN_FRAGMENTS, PlanSettings
from learner.job.settings import Gossip, Job
from learner.schema import Problem

ALGORITHMS = (SCAFFOLD, "dpsgd")  # the algorithms that can have a plan
MAX_OWNERS = 32  # the most peers that keep a joint model
EARLIER_MAX_OWNERS = 16  # the same in a run that a release before 0.8.0 has begun
# Graphs whose edges are the same in each round, and carry messages both ways.
STEADY_TOPOLOGIES = (
    "expander",
    "complete",
    "ring",
    "star",
    "torus",
    "random-regular",
    "erdos-renyi",
    "static",
)


@dataclass(frozen=True, slots=True)
class Turn:
    """The length of a turn."""

    span: int = 1  # the number of rounds whose steps come before the exchange
    overlap: int = 0  # the number of further steps that are taken while the exchange runs
    is_planned: bool = True  # whether the partners agree on the form of their messages after it


UNPLANNED = Turn(is_planned=False)  # every turn of a job without a plan


def why_no_plan(job: Job) -> str:
    """Name the setting that keeps a job from having a plan, or return ''."""
    # A secure sum is never compressed, so a plan can only lengthen its turns.
    is_secure = job.privacy.secure_aggregation
    obstacles = {
        f"the algorithm {job.algorithm.name}": job.algorithm.name not in ALGORITHMS,
        "weighting by quality": job.algorithm.weighting == "quality",
        "the async mode": job.training.mode != "sync",
        "gossip.wire": job.gossip.wire != "fp32" and not is_secure,
        "gossip.fragments": job.gossip.fragments > 1,
        f"the topology {job.gossip.topology}": job.gossip.topology not in STEADY_TOPOLOGIES,
        "a one-way edge": any("->" in edge for edge in job.gossip.edges),
        "a robust rule": job.robust.active,
        "differential privacy": job.privacy.active,
        "secure aggregation": is_secure and (job.plan.is_fixed or not can_overlap(job)),
    }
    return next((name for name, applies in obstacles.items() if applies), "")


def has_steady_partners(job: Job) -> bool:
    """Whether all rounds have the same partners, who wait for each other."""
    return job.training.mode == "sync" and job.gossip.topology in STEADY_TOPOLOGIES


def may_have_plan(job: Job) -> bool:
    """Whether a job's gossip may have a plan, with compression and an overlap."""
    return may_plan_turns(job) and not job.privacy.secure_aggregation


def may_plan_turns(job: Job) -> bool:
    """Whether a job names a plan, or gossipd may have given it one (`learner.job.defaults`). That
    includes the plan of secure sums (`daemon.job.exchange.sums.planner`)."""
    is_possible = job.plan.is_named or (job.trains_script and not job.training.delay)
    return is_possible and not why_no_plan(job)


def has_default_graph(job: Job) -> bool:
    default = Gossip()
    keys = ("topology", "degree", "mixing")
    return all(getattr(job.gossip, key) == getattr(default, key) for key in keys)


def has_joint_model(job: Job, owners: int, max_owners: int = MAX_OWNERS) -> bool:
    """Whether so many owners keep a joint model under a plan, by all exchanging with each other.
    Otherwise each owner sends its changes only to its neighbours in the job's graph.
    """
    return owners <= max_owners and (has_default_graph(job) or job.gossip.topology == "complete")


def leaves_graph(job: Job) -> bool:
    """Whether a script's job leaves its graph open, so that `topology_for` may choose it."""
    return job.trains_script and has_default_graph(job) and not job.names_graph


def topology_for(job: Job, owners: int, max_owners: int = MAX_OWNERS) -> str:
    """Choose the topology of a job that `leaves_graph`: complete for up to `max_owners`. With at
    most degree + 1 owners, the default graph is complete already, and stays."""
    return "complete" if job.gossip.degree + 1 < owners <= max_owners else job.gossip.topology


def with_chosen_graph(job: Job) -> Job:
    """For the laboratory: set the topology that a network of `partition.parts` daemons would
    choose. `job` must come straight from its file, because a stored job has no open keys."""
    if not ((job.leaves_plan or job.plan.auto) and may_have_plan(job) and leaves_graph(job)):
        return job
    return replace(job, gossip=replace(job.gossip, topology=topology_for(job, job.partition.parts)))


def can_overlap(job: Job) -> bool:
    """Whether a plan may give the job's turns an overlap, and a span of several rounds."""
    return job.trains_script and not job.training.round_s and not job.training.delay


def may_stream(job: Job) -> bool:
    """Whether a job's plan may stream the model (`learner.job.streaming`)."""
    is_allowed = job.plan.fragments > 1 or not job.plan.is_fixed
    return is_allowed and may_have_plan(job) and can_overlap(job)


def overlap_share(job: Job) -> float:
    """Return the fraction of a turn's steps that the job takes during an exchange."""
    turn_steps = job.plan.rounds * job.training.local_steps
    return min(1.0, (job.plan.overlap or job.training.delay) / max(1, turn_steps))


def workload_of(job: Job, weights: int, whole_bytes: int) -> Workload:
    """Describe a job for `learner.job.planning`. `weights` is the number of exchanged weights, and
    `whole_bytes` the size of an uncompressed message."""
    training = job.training
    return Workload(
        weights,
        whole_bytes,
        training.local_steps,
        training.rounds,
        can_span=can_overlap(job),
        counts_steps=not (training.round_s or training.local_epochs),
    )


def plan_turn(
    job: Job,
    workload: Workload,
    owners: Sequence[Owner],
    *,
    follows_plan: bool,
    overlap: int,
    rounds_left: int,
) -> tuple[Plan, Turn]:
    """Return the plan, and the next turn.

    `follows_plan` says whether all their turns can have a span and an overlap. `overlap` is the
    most steps that one of them takes during this exchange.
    """
    may_overlap = can_overlap(job) and follows_plan
    if len(owners) == 1:
        plan = Plan()
    elif job.plan.is_fixed:  # the job's own plan, as far as the members can follow it
        has_bits = job.plan.bits and workload.can_compress
        plan = Plan((job.plan.bits,) * len(owners) if has_bits else ())
        if may_overlap and workload.can_span:
            fragments = 1 if workload.latency_s is None else job.plan.fragments
            plan = Plan(plan.bits, job.plan.rounds, job.plan.overlap, fragments)
        elif may_overlap:
            plan = replace(plan, overlap=min(job.plan.overlap, workload.round_steps - 1))
    else:
        plan = plan_exchange(replace(workload, can_span=workload.can_span and may_overlap), owners)
    overlap = min(job.plan.overlap, overlap)
    return plan, next_turn(job, plan, overlap=overlap, rounds_left=rounds_left)


def next_turn(job: Job, plan: Plan, *, overlap: int, rounds_left: int) -> Turn:
    """Return the next turn, after an exchange during which `overlap` steps were taken.

    Steps during an exchange belong to the turn after it, which needs at least one further step.
    """
    steps = job.training.local_steps
    min_span = overlap // steps + 1  # the fewest rounds with more than `overlap` steps
    span = max(1, min(rounds_left, max_span(job), max(plan.rounds, min_span)))
    # The same rule limits this turn's own overlap near the end of the run.
    steps_after_turn = (rounds_left - span) * steps
    return Turn(span, max(0, min(plan.overlap, steps_after_turn - 1)))


def max_span(job: Job) -> int:
    """Return the most rounds that may lie between two exchanges, whatever a partner proposes."""
    return job.plan.rounds if job.plan.is_fixed else longest_span(job.training.rounds)


def check_plan(job: Job, source: str) -> list[Problem]:
    """List what does not go with the plan that a job names."""
    plan = job.plan
    if not plan.is_named:
        return []
    if obstacle := why_no_plan(job):
        hint = "leave one of them out"
        if job.algorithm.name not in ALGORITHMS:
            hint = 'write algorithm = "scaffold" or "dpsgd", or leave out [plan]'
        elif not why_no_plan(replace(job, plan=PlanSettings(auto=True))):
            hint = "write plan.auto = true in its place, or raise training.local_steps"
        return [Problem(source, "plan", f"does not go with {obstacle}", hint)]
    if plan.auto and plan.is_fixed:
        hint = "leave out plan.auto, or the other keys of [plan]"
        return [Problem(source, "plan.auto", "does not go with a fixed plan", hint)]
    if (plan.rounds > 1 or plan.overlap) and not can_overlap(job):
        message = "rounds and overlap are for scripts without training.round_s or training.delay"
        return [Problem(source, "plan", message, "leave them out")]
    # Only owners with a joint model can agree on a span. `owners=2` tests only the graph.
    if plan.rounds > 1 and not has_joint_model(job, owners=2):
        message = "needs the default topology, or complete"
        return [Problem(source, "plan.rounds", message, "raise training.local_steps instead")]
    steps = plan.rounds * job.training.local_steps
    if plan.overlap >= steps > 0:
        message = "must be less than the steps between two exchanges"
        return [Problem(source, "plan.overlap", message, f"at most {steps - 1}")]
    if plan.fragments > 1 and (problem := _why_not_streamed(job)):
        return [Problem(source, "plan.fragments", *problem)]
    return []


def _why_not_streamed(job: Job) -> tuple[str, str] | None:
    """Return what is wrong with `plan.fragments`, and a remedy."""
    plan = job.plan
    if plan.fragments < MIN_FRAGMENTS:
        return "would drop half of all steps", f"write 1, or at least {MIN_FRAGMENTS}"
    if not can_overlap(job):
        return "is for scripts without training.round_s or training.delay", "leave it out"
    if not has_joint_model(job, owners=2):
        return "needs the default topology, or complete", "leave one of them out"
    if not plan.bits:
        return "needs compression", "write plan.bits = 3"
    if plan.overlap:
        return "does not go with plan.overlap", "leave that out: streaming has an overlap already"
    if plan.fragments > plan.rounds * job.training.local_steps > 0:
        return "needs a step for each fragment", "raise plan.rounds or training.local_steps"
    return None
