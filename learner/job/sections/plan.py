"""The section [plan] of a job: a fixed plan, or one that `learner.job.planning` computes."""

from __future__ import annotations

from dataclasses import dataclass

from learner.schema import setting

MAX_BITS = 8.0
MAX_FIXED_ROUNDS = 100
# Of a streamed model. A result overwrites the steps that its fragment has missed, which would be
# half of all steps with two fragments.
MIN_FRAGMENTS = 3
MAX_FRAGMENTS = 8


@dataclass(frozen=True, slots=True)
class PlanSettings:
    """Compression and overlap for slow lines (gossipd manual bandwidth)."""

    auto: bool = setting(
        False,
        "gossipd chooses bits and rounds from the measured times of steps and transfers."
        " A job for scripts with scaffold or dpsgd has this unless it names gossip.wire,"
        " training.delay or a key of this section",
        since=22,
        continues=True,
    )
    bits: float = setting(
        0.0,
        "a fixed plan: send compressed changes, with about so many bits a weight; 0: whole models",
        minimum=0,
        maximum=MAX_BITS,
        since=22,
        continues=True,
    )
    rounds: int = setting(
        1,
        "a fixed plan for scripts: the rounds between two exchanges",
        minimum=1,
        maximum=MAX_FIXED_ROUNDS,
        since=22,
        continues=True,
    )
    overlap: int = setting(
        0,
        "a fixed plan for scripts: the steps that are taken during an exchange",
        minimum=0,
        maximum=1_000_000,
        since=22,
        continues=True,
    )
    fragments: int = setting(
        1,
        "a fixed plan for scripts, with plan.bits: stream the model in so many fragments, from"
        f" {MIN_FRAGMENTS} to {MAX_FRAGMENTS}, while the steps go on; 1: the scripts wait for each"
        " exchange",
        minimum=1,
        maximum=MAX_FRAGMENTS,
        since=26,
        continues=True,
    )

    @property
    def is_fixed(self) -> bool:
        """Whether the job says what the plan is."""
        return self.bits > 0 or self.rounds > 1 or self.overlap > 0 or self.fragments > 1

    @property
    def is_named(self) -> bool:
        """Whether the job asks for a plan."""
        return self.auto or self.is_fixed
