"""The result of a round: what the monitors take, the store keeps and the API reports.

A field's name is its key in stored rows and in the event `train.round`, so no field may be renamed.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, fields, replace
from operator import attrgetter
from typing import Any

from gossipd.api.metrics import ExchangePlan
from learner.protocol.messages import Evaluated, Scores


@dataclass(frozen=True, slots=True)
class RoundResult:
    """None means that a metric was not measured, or that an earlier release did not store it.
    Accuracies are fractions."""

    round: int = 0

    neighbours: int | None = None  # the partners of the round
    mixed: int | None = None  # how many models of other peers were mixed in
    missing: int | None = None  # partners whose messages did not arrive in time
    slow: int | None = None  # partners whose connections are too slow for a round
    wait_s: float | None = None
    own_weight: float | None = None
    weights: Mapping[str, float] | None = None  # by peer
    staleness: float | None = None  # async: the mean age of the mixed messages, in rounds
    loss: float | None = None  # of the training steps
    accuracy_before: float | None = None  # on held-out samples, before the mixing
    accuracy_after: float | None = None
    test_loss: float | None = None
    reported: Mapping[str, float] | None = None  # the task's other metrics, or a script's
    # Accuracy, loss and the metric of `training.best_by` on the half of the held-out records that
    # chooses models, and on the other half, with the number of `groups`. If records are too few to
    # choose, `choosing` is empty and `reporting` is of all. None if a script gives only numbers.
    choosing: Mapping[str, float | None] | None = None
    reporting: Mapping[str, float | None] | None = None
    consensus_distance: float | None = None
    change: float | None = None  # of the model, relative
    dropped: int | None = None  # how many models the robust rule rejected
    exchanged: list[str] | None = None  # the peers of completed exchanges over several rounds
    # In the result of the merge, how many models were exchanged. Other rounds store it as null,
    # because the key tells which release trained a run (`daemon.job.training.preparation`).
    merged: int | None = None
    spectral_gap: float | None = None
    local_s: float | None = None
    mix_s: float | None = None
    round_s: float | None = None
    # By the clock (`training.round_s`): the steps taken, as how many they count, and the factor by
    # which their change was scaled for that.
    steps: int | None = None
    effective_steps: int | None = None
    step_scale: float | None = None
    bytes_sent: int | None = None  # of this job's messages and models
    bytes_received: int | None = None
    steps_s: float | None = None  # a script's time in its steps, as it has measured that
    plan: ExchangePlan | None = None  # of the exchange, if it differs from one without a plan

    # Only for the monitors; these are not stored.
    early_s: float = 0.0  # how much earlier half of the partners finished their local training
    exchange_s: float = 0.0  # the duration of an exchange that the round did not wait for
    slow_peers: tuple[str, ...] = ()  # the ids of those that `slow` counts
    has_others: bool = False  # whether the network has other peers that train
    is_restored: bool = False  # read from the store after a restart
    evaluation: Evaluated | None = None  # the evaluation after the mixing

    @property
    def scores(self) -> Scores | None:
        """What follows from the model's outputs, if they were looked at in this round."""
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
        """The part of `wait_s` in which no steps were taken."""
        wait_s = self.wait_s or 0.0
        return min(wait_s, max(0.0, (self.round_s or 0.0) - self.busy_s))

    @classmethod
    def from_json(cls, row: Mapping[str, Any]) -> RoundResult:
        """Read a stored row of any release."""
        metrics: dict[str, Any] = {key: row.get(key) for key in STORED}
        return cls(row["round"], is_restored=True, **metrics)

    def to_json(self) -> dict[str, Any]:
        """The metrics as they are stored and reported, without the number of the round."""
        is_merge_only = self.merged is not None and self.neighbours is None
        keys = OF_MERGE if is_merge_only else STORED
        row = dict(zip(keys, attrgetter(*keys)(self), strict=True))
        for key in SPARSE:
            if row.get(key) is None:
                row.pop(key, None)
        return row

    def with_halves(self, by: str) -> RoundResult:
        """Return a copy with `choosing` and `reporting` filled in from its evaluation. `by` is the
        job's `training.best_by`."""
        if (scores := self.scores) is None:
            return self
        names = [name for name in ("accuracy", "loss", by.removeprefix("-")) if name in scores.all]

        def kept(part: str) -> dict[str, float | None]:
            metrics: Mapping[str, float] = getattr(scores, part)
            groups, *of_classes = scores.counts[part]
            if len(of_classes) == 1:  # those with an event, on which all metrics rest
                groups = of_classes[0]
            return {name: metrics.get(name) for name in names} | {"groups": groups}

        if not scores.choosing:
            return replace(self, choosing={}, reporting=kept("all"))
        return replace(self, choosing=kept("choosing"), reporting=kept("reporting"))

    def after(self, last: RoundResult) -> RoundResult:
        """The result of the merge, completed with the other metrics of the `last` round."""
        kept = {key: getattr(last, key) for key in STORED if key not in OF_MERGE}
        kept |= {"plan": None, "steps_s": None}  # a merge has whole models, and no steps
        kept["reported"] = {**(last.reported or {}), **(self.reported or {})} or None
        own = {key: getattr(self, key) for key in OF_MERGE}
        return RoundResult(self.round, **kept, **own, evaluation=self.evaluation)


_NOT_STORED = (
    "round",
    "early_s",
    "exchange_s",
    "slow_peers",
    "has_others",
    "is_restored",
    "evaluation",
)
STORED = tuple(field.name for field in fields(RoundResult) if field.name not in _NOT_STORED)
# Rows have these only if they were measured.
SPARSE = (
    "dropped",
    "choosing",
    "reporting",
    "steps",
    "effective_steps",
    "step_scale",
    "steps_s",
    "plan",
)
# The status shows the newest value of these.
IN_STATUS = tuple(
    key for key in STORED if key not in (*SPARSE, "exchanged", "merged", "local_s", "mix_s")
)
# What the merge measures. The row of a peer that joined during the merge has no other keys.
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
