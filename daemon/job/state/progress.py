"""This peer's progress in training, for the control API, the metrics and the neighbours.

Each field has one writing module, which its class names. `Progress.begin_run` replaces the parts.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Literal, cast

from daemon.job.life import State, Status
from daemon.job.state.metric_drops import MetricDrop
from daemon.job.state.roster import Site
from daemon.job.state.round_result import IN_STATUS
from daemon.job.state.time_use import TimeUse
from daemon.job.state.waits import Waits
from gossipd.api.metrics import BestFigures, ModelFigures, RoundFigures
from gossipd.api.training import FeatureProgress, MergeState, OwnProgress
from gossipd.messages import NO_MESSAGE, Message, Remedy
from gossipd.quantities import duration

# Of the model against the constant answer (`monitors.constant_answer`); '' if it is not compared.
Standing = Literal["", "not yet", "ahead", "unclear", "behind"]

SEE_STUDY = Message(
    "this site's held-out records do not show that the model beats the constant answer",
    Remedy(
        "the evaluation on all sites' records does: gossipctl results",
        page="the evaluation on all sites' records does",
    ),
    page="this site's held-out records do not show that the model beats guessing",
)


@dataclass(frozen=True, slots=True)
class Features:
    """The progress of a pretrained base that computes the features of pictures or different
    texts."""

    done: int
    total: int
    left_s: float | None  # None until the speed is known

    def to_json(self) -> FeatureProgress:
        """Return the counts as the control API has them."""
        return {"done": self.done, "total": self.total, "left_s": self.left_s}

    def __str__(self) -> str:
        count = f"{self.done:,} of {self.total:,}"
        if self.left_s is None:
            return count
        return f"{count}, about {duration(max(1, self.left_s))} left"


@dataclass(slots=True)
class Sums:
    """What a peer knows of the masked sums of a run (`daemon.job.sums`). Members are ids."""

    group: tuple[str, ...] = ()  # of the last complete sum, this peer included
    counting: int = 0  # how many of them counted for this owner's smallest group
    awaited: dict[str, str] = field(default_factory=dict)  # for whom this peer waits now, and why
    slow: tuple[str, ...] = ()  # whose connections were much slower than others in the last sum
    discarded: int = 0  # rounds whose work this peer has lost, also before a restart
    last_failure: str = ""  # why it lost the last of them
    repeats: str = ""  # why training anew would repeat this peer's update, if it would


@dataclass(slots=True)
class Start:
    """What the first round waits for. Written by `readiness`, `features`, `bootstrap` and
    `first_weights`."""

    features: Features | None = None  # while the learner computes them
    awaited: tuple[str, ...] = ()  # the names of members that still compute theirs
    roster: tuple[Site, ...] = ()  # the sites of a study
    others: tuple[Site, ...] = ()  # its members outside that roster
    has_begun: bool = False  # whether the study waits for them no more
    first_weights: str = ""  # whose weights a training script has started from
    first_sha256: str = ""  # their hash, if neighbours may get it
    fetched_bytes: int = 0  # of the model that this peer fetches, or has fetched last


@dataclass(slots=True)
class LoadedModel:
    """The model that the learner has loaded; see messages.TrainState. Written by `configuration`
    and `run`."""

    layout: str = ""
    layout_text: str = ""
    size_bytes: int = 0  # 0 if it is not known yet
    frozen: str = ""
    freezing: int = 0


@dataclass(slots=True)
class LoadedData:
    """The data that the learner has loaded. Written by `configuration`, and `samples` by `work`."""

    samples: int = 0  # a training script can change it in any round
    held_out: int = 0  # groups of held-out records, 0 if that is not known
    notes: tuple[str, ...] = ()
    fingerprint: str = ""  # of this peer's records; it is never sent
    since: int = 0  # the rounds up to this one were evaluated on other data
    changed: str = ""  # how the data have changed during the run, '' if they have not
    # The neighbours compare these with their own; see messages.TrainState.
    inputs_digest: str = ""  # sent as `TrainState.facts`
    meaning: str = ""
    preparation: int = 0
    depends_on_preparation: bool = False
    changes_in_version_3: bool = False


@dataclass(slots=True)
class Position:
    """How far the run is. Written by `counter`; the steps by `work`, and `is_spent` by `rounds`."""

    round: int = 0
    rounds: int = 0
    earlier: int = 0  # rounds in which earlier runs trained the model
    step: int = 0  # completed batches of the round's local work, during long rounds
    steps: int = 0
    group_size: float = 0.0  # how many peers have trained together lately (`network_splits`)
    was_joint: bool = False  # whether this peer has trained this run with others
    has_dropped_out: bool = False  # by a stall, a pause or a lost script, until it catches up
    is_spent: bool = False  # see messages.TrainState

    def drop_out(self) -> None:
        """The others go on, and this peer takes no steps."""
        self.has_dropped_out = True

    def rejoin(self) -> None:
        """This peer has caught up with the others, or need not any more."""
        self.has_dropped_out = False


@dataclass(slots=True)
class Results:
    """The newest metrics; None: not known yet. Written by `status_metrics`, `best_model` and
    `merge`, and `not_shared` by `local_peer`."""

    metrics: dict[str, Any] = field(default_factory=dict)  # newest values of RoundResult's metrics
    pace_s: float = 0.0  # duration of a round, smoothed
    counted: int = 0  # the newest accuracy, if it is a script's own, rests on at least so many
    not_shared: dict[str, Message] = field(default_factory=dict)  # why, by a metric's name
    best: BestFigures | None = None  # round and metrics of the best model (`best_model`)
    last: ModelFigures | None = None  # round and metrics of the last model (`status_metrics`)
    not_chosen: str = ""  # why no best model is chosen at this peer, '' if one is
    # From the end of the last round on: how many models this peer has exchanged to merge them, and
    # whether all peers had the same then. The status compares them anew.
    merged: MergeState | None = None


@dataclass(slots=True)
class Stall:
    """This peer's training makes no progress (`daemon.job.round.stalls`)."""

    since: float  # Trio's time
    is_skipped: bool = False  # whether the others go on without it


@dataclass(slots=True)
class Health:
    """What is wrong with the run. Written by `monitors`, `stalls`, `work` and `failures`."""

    stall: Stall | None = None
    outlier: Message = NO_MESSAGE  # about the last update that the guard has held back
    slow: str = ""  # why this peer is slow, as other peers get it (`learner.job.reasons`)
    alone_rounds: int = 0  # successive rounds without another peer's model, up to the last one
    worse: Message = NO_MESSAGE  # how much the model has got worse
    drops: tuple[MetricDrop, ...] | None = (
        None  # that show a collapse; None before a model is loaded
    )
    # By this site's own records. `Progress` has them without `own_`, after the study's verdict.
    own_warnings: list[Message] = field(default_factory=list)
    own_standing: Standing = ""
    own_shortfall: Message = NO_MESSAGE
    is_harmed: bool = False  # whether dead units or mixing explain the shortfall
    failing: Message = NO_MESSAGE  # while the learner fails repeatedly


@dataclass(slots=True)
class Ending:
    """When the run ends. Written by `early_end`, `work` and `conclusion`."""

    ends_at: int = 0  # the round in which this peer would end early
    last_round: int = 0  # the round in which all peers end early, once they have agreed
    patience_off: str = ""  # why `training.patience` does not count here, '' if it does
    has_script_ended: bool = False
    may_resume: bool = False  # after `finished alone`: training goes on if the others return


@dataclass(slots=True)
class Checkpoint:
    """The last saved round, and why no later one could be saved. Written by `checkpoints`."""

    round: int | None = None
    error: Message = NO_MESSAGE


@dataclass(slots=True)
class Progress:
    """The state of one job at this peer. Accuracies are fractions, times are in seconds."""

    run: str = ""  # the name of the job's run
    author: str = ""  # the name of the job's author, '' for this peer's owner
    status: Status = field(default_factory=lambda: Status(State.IDLE))  # see `daemon.job.life`
    round_at: float | None = None  # when this daemon's last round ended, in Unix time
    ahead_in: str = ""  # the run whose study has beaten the constant answer on all sites' records
    # The members that have declined or withdrawn, this peer included, with the kind of each.
    withdrawals: dict[str, str] = field(default_factory=dict)

    # Each new learner sets these.
    learner_pid: int | None = None
    is_ready: bool = False  # whether it has loaded its data and model
    part: int | None = None  # of a partitioned data set
    is_private: bool = False  # the job is: no peer gets the number of samples, not even roughly

    # Each new run replaces these.
    start: Start = field(default_factory=Start)
    model: LoadedModel = field(default_factory=LoadedModel)
    data: LoadedData = field(default_factory=LoadedData)
    position: Position = field(default_factory=Position)
    results: Results = field(default_factory=Results)
    health: Health = field(default_factory=Health)
    waits: Waits = field(default_factory=Waits)
    time_use: TimeUse = field(default_factory=TimeUse)
    ending: Ending = field(default_factory=Ending)
    checkpoint: Checkpoint = field(default_factory=Checkpoint)
    sums: Sums | None = None  # None unless the run has masked sums

    @property
    def state(self) -> State:
        """The state of training."""
        return self.status.state

    @property
    def reason(self) -> Message:
        """Why the job is in that state, for the owner."""
        return self.status.reason

    @property
    def warnings(self) -> list[Message]:
        """The warnings for the owner, the most important one first."""
        health = self.health
        if not self._is_overruled_by_study:
            return health.own_warnings
        return [warning for warning in health.own_warnings if warning != health.own_shortfall]

    @property
    def standing(self) -> Standing:
        """Whether the model beats the constant answer."""
        return "unclear" if self._is_overruled_by_study else self.health.own_standing

    @property
    def shortfall(self) -> Message:
        """The cause and a remedy, if the `standing` is unclear or behind."""
        return SEE_STUDY if self._is_overruled_by_study else self.health.own_shortfall

    @property
    def _is_overruled_by_study(self) -> bool:
        """One site's held-out records must not advise against a model that the study finds good.
        Cross-validation judges other models, so signs of harm to this one stay."""
        health = self.health
        if not health.own_shortfall or self.ahead_in != self.run:
            return False
        return not (health.is_harmed or health.worse or health.drops)

    def begin_run(self, run: str, author: str = "") -> None:
        """Forget the last run, because another one begins."""
        self.run = run
        self.author = author
        self.start = Start()
        self.model = LoadedModel()
        self.data = LoadedData()
        self.position = Position()
        self.results = Results()
        self.health = Health()
        self.waits = Waits()
        self.time_use = TimeUse()
        self.ending = Ending()
        self.checkpoint = Checkpoint()
        self.sums = None

    @property
    def left_s(self) -> float | None:
        """The estimated time until the last round, None while this peer does not train."""
        if self.state is not State.TRAINING or not self.results.pace_s:
            return None
        return (self.position.rounds - self.position.round) * self.results.pace_s

    def to_json(self) -> OwnProgress:
        """The metrics as returned by the control API, where parts are numbered from 1."""
        metrics = {name: self.results.metrics.get(name) for name in IN_STATUS}
        return {
            "state": self.state.value,
            "reason": str(self.reason),
            "round": self.position.round,
            "rounds": self.position.rounds,
            "left_s": self.left_s,
            "step": self.position.step,
            "steps": self.position.steps,
            "features": self.start.features.to_json() if self.start.features else None,
            "roster": {
                "begun": self.start.has_begun,
                "sites": [site.to_json() for site in self.start.roster],
                "others": [site.to_json() for site in self.start.others],
            }
            if self.start.roster
            else None,
            "warnings": [str(warning) for warning in self.warnings],
            "standing": self.standing,
            "shortfall": str(self.shortfall),
            "alone_rounds": self.health.alone_rounds,
            "earlier_rounds": self.position.earlier,
            "first_weights": self.start.first_weights,
            "part": None if self.part is None else self.part + 1,
            "samples": self.data.samples,
            "layout": self.model.layout,
            "model": self.model.layout_text,
            "preparation": self.data.preparation or None,
            "data_notes": list(self.data.notes),
            "data_since": self.data.since,
            "data_changed": self.data.changed,
            "merged": self.results.merged,
            "last": self.results.last,
            "best": self.results.best,
            "not_chosen": self.results.not_chosen,
            "patience_off": self.ending.patience_off,
            "not_shared": [str(why) for why in self.results.not_shared.values()],
            "learner_pid": self.learner_pid,
            "learner_problem": str(self.health.failing),
            "checkpoint_round": self.checkpoint.round,
            "checkpoint_error": str(self.checkpoint.error),
            **cast("RoundFigures", metrics),
        }
