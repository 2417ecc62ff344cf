"""The section [plan] of a job: a fixed plan, or one that `learner.job.planning` computes."""

from __future__ import annotations

from dataclasses import dataclass

from learner.schema import setting

PLANS_SINCE = 22  # the protocol version
JOINT_MODEL_SINCE = 23  # the version from which a small network keeps one joint model
OUTER_RULE_SINCE = 24  # the version with `learner.algorithms.scaffold_outer`
SLICES_SINCE = 25  # the version with `learner.slices`. Earlier versions get whole models
MAX_BITS = 8.0
MAX_FIXED_ROUNDS = 100


@dataclass(frozen=True, slots=True)
class PlanSettings:
    """Compression and overlap for slow lines (gossipd manual bandwidth)."""

    auto: bool = setting(
        False,
        "gossipd chooses bits and rounds from the measured times of steps and transfers."
        " A job for scripts has this unless it names its algorithm, gossip.wire,"
        " training.local_steps, training.delay or a key of this section",
        since=PLANS_SINCE,
        continues=True,
    )
    bits: float = setting(
        0.0,
        "a fixed plan: send compressed changes, with about so many bits a weight; 0: whole models",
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
