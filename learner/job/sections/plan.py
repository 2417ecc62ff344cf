"""The section `plan` of a job: compression and overlap for slow lines (`learner.job.planning`)."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from learner.job.algorithms import SCAFFOLD
from learner.schema import Problem, setting

if TYPE_CHECKING:
    from learner.job.settings import Job

PLANS_SINCE = 22  # the protocol version
MAX_BITS = 8.0
MAX_FIXED_ROUNDS = 100
# The graphs on which all owners can exchange with each other. The default one grows to that.
JOINT_TOPOLOGIES = ("expander", "complete")
MAX_OWNERS = 16


@dataclass(frozen=True, slots=True)
class PlanSettings:
    """Compression and overlap for slow lines (gossipd manual bandwidth)."""

    auto: bool = setting(
        False,
        "gossipd chooses bits, rounds and overlap from the measured times of steps and transfers."
        " A job for scripts has this unless it names its algorithm, gossip.wire,"
        " training.local_steps, training.delay or a key of this section",
        since=PLANS_SINCE,
        continues=True,
    )
    bits: float = setting(
        0.0,
        "a fixed plan: send changes of the joint model, with about so many bits a weight; 0: whole"
        " models",
        minimum=0,
        maximum=MAX_BITS,
        since=PLANS_SINCE,
        continues=True,
    )
    rounds: int = setting(
        1,
        "a fixed plan for scripts: the rounds between two exchanges",
        minimum=1,
        maximum=MAX_FIXED_ROUNDS,
        since=PLANS_SINCE,
        continues=True,
    )
    overlap: int = setting(
        0,
        "a fixed plan for scripts: the steps that are taken during an exchange",
        minimum=0,
        maximum=1_000_000,
        since=PLANS_SINCE,
        continues=True,
    )

    @property
    def is_fixed(self) -> bool:
        """Whether the job says what the plan is."""
        return self.bits > 0 or self.rounds > 1 or self.overlap > 0

    @property
    def is_named(self) -> bool:
        """Whether the job asks for a plan."""
        return self.auto or self.is_fixed


def why_no_plan(job: Job) -> str:
    """Name the setting that keeps a job from having a plan, or return ''."""
    obstacles = {
        f"the algorithm {job.algorithm.name}": job.algorithm.name not in (SCAFFOLD, "dpsgd"),
        "weighting by quality": job.algorithm.weighting == "quality",
        "the async mode": job.training.mode != "sync",
        "gossip.wire": job.gossip.wire != "fp32",
        "gossip.fragments": job.gossip.fragments > 1,
        f"the topology {job.gossip.topology}": job.gossip.topology not in JOINT_TOPOLOGIES,
        "a robust rule": job.robust.active,
        "differential privacy": job.privacy.active,
        "secure aggregation": job.privacy.secure_aggregation,
    }
    return next((name for name, applies in obstacles.items() if applies), "")


def may_have_plan(job: Job) -> bool:
    """Whether a job names a plan, or gossipd may have given it one (`learner.job.defaults`)."""
    is_possible = job.plan.is_named or (job.trains_script and not job.training.delay)
    return is_possible and not why_no_plan(job)


def can_overlap(job: Job) -> bool:
    """Whether a plan may choose the rounds between two exchanges, and the steps during one."""
    return job.trains_script and not job.training.round_s and not job.training.delay


def check_plan(job: Job, source: str) -> list[Problem]:
    """List what does not go with the plan that a job names."""
    plan = job.plan
    if not plan.is_named:
        return []
    if obstacle := why_no_plan(job):
        return [Problem(source, "plan", f"does not go with {obstacle}", "leave one of them out")]
    if plan.auto and plan.is_fixed:
        hint = "leave out plan.auto, or the other keys of [plan]"
        return [Problem(source, "plan.auto", "does not go with a fixed plan", hint)]
    if (plan.rounds > 1 or plan.overlap) and not can_overlap(job):
        message = "rounds and overlap are for scripts without training.round_s or training.delay"
        return [Problem(source, "plan", message, "leave them out")]
    steps = plan.rounds * job.training.local_steps
    if plan.overlap >= steps:
        message = "must be less than the steps between two exchanges"
        return [Problem(source, "plan.overlap", message, f"at most {steps - 1}")]
    return []
