"""`RoundResult`: the metrics of one round, for the monitors, the store and the control API.

A field's name is its key in stored rows and in the event `train.round`, so no field may be renamed.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, fields, replace
from operator import attrgetter
from typing import Any

from gossipd.api.metrics import ExchangePlan
from gossipd.tasks.directions import without_sign
from learner.protocol.messages import Evaluated, Scores


@dataclass(frozen=True, slots=True)
class RoundResult:
    """The metrics of one round.

    None means that a metric was not measured, or that an earlier release did not store it.
    Accuracies are fractions, and fields that end in `_s` are seconds.
    """

    round: int = 0

    neighbours: int | None = None  # the number of partners in the round
    mixed: int | None = None  # how many models of other peers were mixed in
    missing: int | None = None  # partners whose messages did not arrive in time
    slow: int | None = None  # partners whose connections are too slow for a round
    wait_s: float | None = None  # for the partners' messages
    # The mixing weights of this peer's own model, and of the others by peer id.
    own_weight: float | None = None
    weights: Mapping[str, float] | None = None
    staleness: float | None = None  # async: the mean age of the mixed messages, in rounds
    loss: float | None = None  # the loss of the training steps
    accuracy_before: float | None = None  # on held-out samples, before the mixing
    accuracy_after: float | None = None
    test_loss: float | None = None
    reported: Mapping[str, float] | None = None  # the task's other metrics, or a script's
    # For the choosing and the reporting half: the accuracy, the loss, the metric
    # `training.best_by`, and the number of `groups` of records. With too few records to split,
    # `choosing` is empty and `reporting` covers all. Both are None if a script reports only
    # numbers, and not the model's outputs.
    choosing: Mapping[str, float | None] | None = None
    reporting: Mapping[str, float | None] | None = None
    consensus_distance: float | None = None  # how far this model is from its partners' models
    change: float | None = None  # the relative change of the model
    dropped: int | None = None  # how many models the robust rule rejected
    exchanged: list[str] | None = None  # the peers whose background exchanges have ended
    # In the result of the merge, how many models were exchanged. Other rounds must store the key
    # too, as null: `daemon.job.training.preparation` recognizes old releases by its absence.
    merged: int | None = None
    spectral_gap: float | None = None  # of the mixing matrix, 0 to 1; larger mixes faster
    # The durations of local training, of mixing, and of the whole round.
    local_s: float | None = None
    mix_s: float | None = None
    round_s: float | None = None
    # Only in rounds by the clock. `step_scale` has scaled the update to the effective steps.
    steps: int | None = None
    effective_steps: int | None = None
    step_scale: float | None = None
    bytes_sent: int | None = None  # of this job's messages and models
    bytes_received: int | None = None
    steps_s: float | None = None  # a script's time in its steps, as it has measured that
    plan: ExchangePlan | None = None  # None for an ordinary exchange
    step_factor: float | None = None  # by which `scaffold` has shortened the round's change
    joint_statistics_from: int | None = None  # the round, if BatchNorm is to change over
    # Set only in the earlier rounds of a longer turn: the last round, which has the exchange.
    exchange_round: int | None = None

    # Only for the monitors; these are not stored.
    early_s: float = 0.0  # how much earlier half of the partners finished their local training
    exchange_s: float = 0.0  # the duration of an exchange that the round did not wait for
    slow_peers: tuple[str, ...] = ()  # the ids of the partners that `slow` counts
    earliest_fixed: int = 0  # as in `Training`, or 0 if the model has no BatchNorm
    has_others: bool = False  # whether the network has other peers that train
    sits_out: bool = False  # this peer's change is not in the joint model of this round
    is_restored: bool = False  # read from the store after a restart
    evaluation: Evaluated | None = None  # the evaluation after the mixing

    @property
    def is_merge(self) -> bool:
        """Whether this is the result of the merge, and not of a round."""
        return self.merged is not None

    @property
    def scores(self) -> Scores | None:
        """The metrics computed from the model's outputs, if the round has such an evaluation."""
        return None if self.evaluation is None else self.evaluation.scores

    @property
    def span(self) -> int:
        """How many rounds this result covers."""
        return 1 if self.plan is None else self.plan["rounds"]

    @property
    def busy_s(self) -> float:
        """The time in training steps."""
        return self.steps_s or self.local_s or 0.0

    @property
    def lost_wait_s(self) -> float:
        """The part of `wait_s` in which no steps were taken; with overlap, steps fill the rest."""
        wait_s = self.wait_s or 0.0
        return min(wait_s, max(0.0, (self.round_s or 0.0) - self.busy_s))

    @classmethod
    def from_json(cls, row: Mapping[str, Any]) -> RoundResult:
        """Read a stored row of any release."""
        metrics: dict[str, Any] = {key: row.get(key) for key in STORED}
        return cls(row["round"], is_restored=True, **metrics)

    def to_json(self) -> dict[str, Any]:
        """The metrics as they are stored and reported, without the number of the round."""
        # A peer that has joined during the merge has no round, so it stores only the merge's
        # metrics. Only then is `neighbours` None, which `after` otherwise copies from a round.
        is_merge_only = self.is_merge and self.neighbours is None
        keys = OF_MERGE if is_merge_only else STORED
        row = dict(zip(keys, attrgetter(*keys)(self), strict=True))
        for key in SPARSE:
            if row.get(key) is None:
                row.pop(key, None)
        return row

    def by_round(self) -> list[RoundResult]:
        """Split the result of a turn into one for each of its rounds. They share the time of the
        steps equally; the last one has the exchange and the evaluations."""
        if self.span == 1:
            return [self]
        local_s = (self.local_s or 0.0) / self.span
        steps_s = self.steps_s and self.steps_s / self.span
        without_exchange = RoundResult(
            neighbours=0,
            mixed=0,
            missing=0,
            slow=0,
            wait_s=0.0,
            own_weight=1.0,
            weights={},
            loss=self.loss,
            exchanged=[],
            spectral_gap=self.spectral_gap,
            local_s=local_s,
            mix_s=0.0,
            round_s=min(local_s, (self.round_s or 0.0) / self.span),
            bytes_sent=0,
            bytes_received=0,
            steps_s=steps_s,
            step_factor=self.step_factor,
            joint_statistics_from=self.joint_statistics_from,
            exchange_round=self.round,
        )
        earlier = [
            replace(without_exchange, round=number)
            for number in range(self.round - self.span + 1, self.round)
        ]
        round_s = (self.round_s or 0.0) - len(earlier) * (without_exchange.round_s or 0.0)
        return [*earlier, replace(self, local_s=local_s, steps_s=steps_s, round_s=round_s)]

    def with_halves(self, by: str) -> RoundResult:
        """Return a copy with `choosing` and `reporting` filled in from its evaluation. `by` is the
        job's `training.best_by`: the name of a metric, which may have a sign before it.
        """
        if (scores := self.scores) is None:
            return self
        names = [name for name in ("accuracy", "loss", without_sign(by)) if name in scores.all]

        def metrics_on(part: str) -> dict[str, float | None]:
            """Return the metrics on a part of the records: "all", "choosing" or "reporting"."""
            metrics: Mapping[str, float] = getattr(scores, part)
            # The number of groups of records, followed by their number in each class.
            groups, *class_counts = scores.counts[part]
            # Only survival data have a single class: the groups with an event. All their metrics
            # rest on these groups, so report that number.
            if len(class_counts) == 1:
                groups = class_counts[0]
            return {name: metrics.get(name) for name in names} | {"groups": groups}

        if not scores.choosing:
            return replace(self, choosing={}, reporting=metrics_on("all"))
        return replace(self, choosing=metrics_on("choosing"), reporting=metrics_on("reporting"))

    def after(self, last: RoundResult) -> RoundResult:
        """Return this result of the merge, with the metrics that a merge does not measure copied
        from the `last` round.
        """
        kept = {key: getattr(last, key) for key in STORED if key not in OF_MERGE}
        # A merge sends uncompressed models, and has no steps.
        kept |= {"plan": None, "steps_s": None}
        kept["reported"] = {**(last.reported or {}), **(self.reported or {})} or None
        merge_metrics = {key: getattr(self, key) for key in OF_MERGE}
        return RoundResult(self.round, **kept, **merge_metrics, evaluation=self.evaluation)


_NOT_STORED = (
    "round",
    "early_s",
    "exchange_s",
    "slow_peers",
    "earliest_fixed",
    "has_others",
    "sits_out",
    "is_restored",
    "evaluation",
)
STORED = tuple(field.name for field in fields(RoundResult) if field.name not in _NOT_STORED)
# A stored row has these keys only if they were measured.
SPARSE = (
    "dropped",
    "choosing",
    "reporting",
    "steps",
    "effective_steps",
    "step_scale",
    "steps_s",
    "plan",
    "step_factor",
    "joint_statistics_from",
    "exchange_round",
)
# The status shows the newest value of these.
IN_STATUS = tuple(
    key for key in STORED if key not in (*SPARSE, "exchanged", "merged", "local_s", "mix_s")
)
# What the merge measures.
OF_MERGE = (
    "accuracy_before",
    "accuracy_after",
    "test_loss",
    "choosing",
    "reporting",
    "consensus_distance",
    "round_s",
    "bytes_sent",
    "bytes_received",
    "missing",
    "merged",
)
