"""The sections [training] and [privacy] of a job: its rounds, and what sent models may reveal."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from learner.schema import setting

PATIENCES_IN_RUN = 20


@dataclass(frozen=True, slots=True)
class Training:
    """Rounds: their number, local steps, exchange mode, evaluation, checkpoints and convergence."""

    mode: str = setting(
        "sync",
        "sync: each round waits for its neighbours while they train or their bytes arrive; async:"
        " no peer waits for another",
        choices=("sync", "async"),
    )
    rounds: int = setting(
        100,
        "number of rounds; 0 only by gossipd run --evaluate",
        minimum=0,
        maximum=100_000_000,
        continues=True,
    )
    merge: str = setting(
        "",
        "end: after the last round, peers average their models until all have the same one; never:"
        " they do not. A new sync job that says neither ends with one model as well",
        choices=("", "end", "never"),
        since=15,
        continues=True,
    )
    start: str = setting(
        "continue",
        "continue: each peer starts from its newest model of an earlier job, if it fits this job;"
        " fresh: from the initial model that the seed gives",
        choices=("continue", "fresh"),
        continues=True,
    )
    local_steps: int = setting(
        10, "optimizer steps per round (ignored if local_epochs is set)", minimum=1,
        maximum=100_000_000,
    )  # fmt: skip
    local_epochs: int = setting(
        0, "passes over the local data per round; 0: use local_steps", minimum=0, maximum=1_000_000
    )
    round_s: float = setting(
        0.0,
        "seconds of training per round: each site takes as many steps as it manages, and all scale"
        " their changes to the same number of steps (gossipd manual training). The learning rate's"
        " schedule still counts local_steps per round. Not in private jobs; 0 is off",
        minimum=0,
        maximum=86_400,
        since=18,
    )
    passes: int = setting(
        0,
        "passes over the records of all sites in the whole job: a round gets more steps than"
        " local_steps and larger batches than batch_size if they are needed for it, up to 200 and"
        " 1,024 (not in private jobs); 0 is off",
        minimum=0,
        maximum=1_000_000,
        since=18,
    )
    rows: int = setting(
        0,
        "the training records of all sites, for optimizer.penalty and passes; 0: as the sites tell"
        " each other, or in a private job this site's times min_peers",
        minimum=0,
        maximum=10**12,
        since=18,
    )
    delay: int = setting(
        0,
        "steps of the next round that a peer takes while its model is exchanged; the result is"
        " added after them. 0: it waits for the result",
        minimum=0,
        maximum=1_000_000,
        since=12,
    )
    batch_size: int = setting(32, "samples per step", minimum=1, maximum=1_000_000)
    shuffle: bool = setting(True, "reshuffle the data for each pass")
    precision: str = setting(
        "fp32",
        "of the forward pass; bf16 is faster on most GPUs and needs less memory. Weights, gradients"
        " and optimizer are always float32",
        choices=("fp32", "bf16"),
        since=12,
    )
    min_peers: int = setting(
        1,
        "training pauses with fewer peers, this one included; at least robust.liars + 2, and by"
        " default 2 for scripts. With secure aggregation it is the smallest group: at least 3, and"
        " by default a majority of the members when the job is submitted",
        minimum=1,
        maximum=10_000,
        continues=True,
    )
    stall_s: float = setting(
        0.0,
        "seconds without a step after which the others go on without a peer, until it rejoins (at"
        " least 2 are used); 0: the limit follows the observed steps and rounds",
        minimum=0,
        maximum=7 * 86_400,
        since=20,
        continues=True,
    )
    start_wait_s: float = setting(
        120.0,
        "seconds for which the first round of training scripts waits for members whose scripts are"
        " starting, or that have trained the run before; 0 is off",
        minimum=0,
        maximum=7 * 86_400,
        since=21,
        continues=True,
    )
    evaluate_every: int = setting(
        0,
        "rounds between evaluations, each before and after mixing; 0: so that they take at most 5 %"
        " of the time (in the laboratory: every round)",
        minimum=0,
        maximum=10**9,
        continues=True,
    )
    checkpoint_every: int = setting(
        10,
        "rounds between checkpoints. At 10, costly ones are spaced to take at most 5 % of the time,"
        " up to ten minutes apart; any other value is kept exactly",
        minimum=1,
        maximum=10**9,
        continues=True,
    )
    converged_change: float = setting(
        0.0,
        "training has converged when the relative change of the model in a round is below this"
        " and the estimated consensus distance is below converged_distance; 0 is off",
        minimum=0,
        maximum=1,
        continues=True,
    )
    converged_distance: float = setting(
        0.01,
        "the threshold for the relative consensus distance",
        minimum=0,
        maximum=1,
        continues=True,
    )
    converged_rounds: int = setting(
        5, "consecutive rounds below both thresholds", minimum=1, maximum=1_000_000, continues=True
    )
    on_converged: str = setting(
        "report",
        "report: send an event and continue to train; stop: this peer stops training",
        choices=("report", "stop"),
        continues=True,
    )
    patience: int = setting(
        0,
        "training ends early when no peer's model has got better by best_by for so many rounds,"
        " on half of its held-out samples; with a script's `best`, the owners' mean decides;"
        " 0 is off",
        minimum=0,
        maximum=100_000_000,
        since=16,
        continues=True,
    )
    best_by: str = setting(
        "loss",
        "by which figure on held-out samples the best model is kept, and patience counts: loss,"
        " accuracy, a metric such as auroc or r2 (gossipd manual metrics), or one that the training"
        " scripts' evaluate returns. A name that gossipd does not know needs a sign:"
        ' "+reward" if higher is better, "-wer" if lower is',
        since=16,
        continues=True,
    )
    guard: bool = setting(
        True,
        "a peer checks an update that looks odd, as after an extreme value in its data. It discards"
        " one that has made the model worse or is not finite, and tells its owner (gossipd manual"
        " robustness)",
        since=20,
        continues=True,
    )
    batch_norm: str = setting(
        "joint",
        "with which statistics BatchNorm trains in the run's second half, if the owners' data"
        " differ: the joint model's, which then stay fixed, or those of each peer's own batches"
        " (gossipd manual training)",
        choices=("joint", "local"),
        since=27,
        continues=True,
    )

    @property
    def earliest_fixed(self) -> int:
        """The first round in which BatchNorm may train with fixed joint statistics; 0 for never.

        A job with `patience` may have far more rounds than it will need. Its length is taken to be
        at most PATIENCES_IN_RUN times its patience.
        """
        if self.batch_norm == "local" or self.rounds < 2:
            return 0
        length = min(self.rounds, PATIENCES_IN_RUN * self.patience or self.rounds)
        return (length + 1) // 2 + 1

    def fixed_from(self, offset_rounds: Iterable[int]) -> int:
        """Return the round from which it does, by the peers' `LocalTraining.offset_round`; 0 for
        never. A run's last quarter is too short to recover from the change."""
        known = min(filter(None, offset_rounds), default=0)
        first = max(self.earliest_fixed, known + 1)  # one round measures the gradients
        is_in_time = first <= self.rounds - self.rounds // 4 + 1
        return first if known and self.earliest_fixed and is_in_time else 0


@dataclass(frozen=True, slots=True)
class Privacy:
    """What other members can learn: differential privacy for single records, and secure
    aggregation. Each works without the other (gossipd manual privacy)."""

    mechanism: str = setting(
        "none",
        "records: differential privacy for each record, by clipped gradients and noise (needs"
        " the extra privacy); none: neighbours can learn about single records",
        choices=("none", "records"),
        since=12,
    )
    epsilon: float = setting(
        3.0,
        "the limit for the whole job; smaller is more private, and needs more records",
        minimum=0.01,
        maximum=100,
        since=12,
    )
    delta: float = setting(
        1e-5,
        "the probability with which the limit may fail; below 1 / the number of records",
        minimum=1e-12,
        maximum=0.1,
        since=12,
    )
    clip: float = setting(
        1.0,
        "clip each record's gradient to this Euclidean norm",
        minimum=1e-6,
        maximum=1e6,
        since=12,
    )
    settle: int = setting(
        0,
        "final rounds that only mix, so that the noise of the peers averages out",
        minimum=0,
        maximum=100_000_000,
        since=12,
    )
    secure_aggregation: bool = setting(
        False,
        "members get only the sum of the updates of at least training.min_peers members, never a"
        " single one; for 3 to 16 members",
        since=18,
    )

    @property
    def active(self) -> bool:
        """Whether training is differentially private. Secure aggregation alone is not."""
        return self.mechanism != "none"
