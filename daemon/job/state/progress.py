"""`Progress`: how far one job has got at this peer, and what is wrong with it.

The control API, the exported metrics and the state messages to neighbours all read it. It consists
of small dataclasses. Each field is written by only one module. The docstring of a class lists the
writers of its fields; they are modules in the folders of `daemon.job`.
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

# How the model compares with the constant answer (`monitors.constant_answer`); '' if it is not
# compared.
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
    """How far a pretrained base has got with computing features. `done` and `total` count pictures,
    or distinct texts.
    """

    done: int
    total: int
    left_s: float | None  # None until the speed is known

    def to_json(self) -> FeatureProgress:
        return {"done": self.done, "total": self.total, "left_s": self.left_s}

    def __str__(self) -> str:
        count = f"{self.done:,} of {self.total:,}"
        if self.left_s is None:
            return count
        return f"{count}, about {duration(max(1, self.left_s))} left"


@dataclass(slots=True)
class Sums:
    """What a peer knows of the masked sums of a run (`daemon.job.exchange.sums`). Members are
    ids."""

    group: tuple[str, ...] = ()  # the members of the last complete sum, including this peer
    # How many members of `group` counted towards the smallest group.
    counting: int = 0
    # The members for which this peer waits now, each with the reason.
    awaited: dict[str, str] = field(default_factory=dict)
    # The members whose connections were much slower than the others in the last sum.
    slow: tuple[str, ...] = ()
    discarded: int = 0  # rounds whose work this peer has lost, also before a restart
    last_failure: str = ""  # why this peer lost the last of these rounds
    repeats: str = ""  # why training again would give the same update; '' if it would not


@dataclass(slots=True)
class Start:
    """What the first round waits for. Written by `readiness`, `features`, `bootstrap` and
    `first_weights`."""

    features: Features | None = None  # set while the learner computes features
    awaited: tuple[str, ...] = ()  # the names of members that still compute their features
    roster: tuple[Site, ...] = ()  # the sites of a study
    others: tuple[Site, ...] = ()  # the members that are not sites of the study
    has_begun: bool = False  # whether the study has stopped waiting for its sites
    first_weights: str = ""  # whose weights a training script has started from
    refusal: str = ""  # why the last script could give none
    first_sha256: str = ""  # the hash of these weights, if neighbours may get it
    # The downloaded bytes of the model that this peer fetches, or has fetched last.
    fetched_bytes: int = 0


@dataclass(slots=True)
class LoadedModel:
    """The model that the learner has loaded; see messages.TrainState. Written by `configuration`
    and `run`."""

    # A digest of the tensors' names and shapes, and a description of them for display.
    layout: str = ""
    layout_text: str = ""
    size_bytes: int = 0  # 0 if it is not known yet
    # A digest of the frozen weights, and the version of the rule that has chosen the frozen layers.
    frozen: str = ""
    large_frozen: str = ""  # as in `TrainState`
    freezing: int = 0


@dataclass(slots=True)
class LoadedData:
    """The data that the learner has loaded. Written by `configuration`, and `samples` by `work`."""

    samples: int = 0  # training records; a script can change their number in any round
    # The number of held-out groups of records; 0 if it is not known.
    held_out: int = 0
    notes: tuple[str, ...] = ()  # remarks about the data, for the owner
    fingerprint: str = ""  # a hash of this peer's records; it is never sent
    since: int = 0  # the rounds up to this round number were evaluated on other data
    changed: str = ""  # how the data have changed during the run, '' if they have not
    # The neighbours compare these with their own, in `messages.TrainState`.
    inputs_digest: str = ""  # a digest of what the inputs mean; sent as `TrainState.facts`
    meaning: str = ""  # a script's facts, as a list
    preparation: int = 0  # its version; 0 if it is not known yet
    depends_on_preparation: bool = False  # whether another version would give other inputs
    has_converted_colours: bool = False  # whether versions 2 and 3 would give different pixels


@dataclass(slots=True)
class Position:
    """How far the run is. Written by `counter`; the steps by `work`, and `is_spent` by `rounds`."""

    # The number of completed rounds, and the job's total number of rounds.
    round: int = 0
    rounds: int = 0
    earlier: int = 0  # rounds in which earlier runs trained the model
    training: int = 0  # the model's count (`learner.slices.training`)
    # During a long round: the completed batches of its local work, and their total number.
    step: int = 0
    steps: int = 0
    group_size: float = 0.0  # how many peers have trained together lately (`network_splits`)
    had_partners: bool = False  # whether this peer has trained this run with others
    # True after a stall, a pause or a lost script, until this peer has caught up.
    has_dropped_out: bool = False
    # With an all-or-nothing exchange: true if this peer adds no more updates, because its script
    # has ended or its privacy budget is used up.
    is_spent: bool = False

    def drop_out(self) -> None:
        """Note that the others go on while this peer takes no steps."""
        self.has_dropped_out = True

    def rejoin(self) -> None:
        """Note that this peer has caught up with the others, or no longer needs to."""
        self.has_dropped_out = False


@dataclass(frozen=True, slots=True)
class JointBest:
    """How the owners' choice of one best model stands (`daemon.job.best`)."""

    every: int  # the owners evaluate the rounds that are multiples of this
    stale_rounds: int  # from the best model to the newest one that all have scored


@dataclass(slots=True)
class Results:
    """The newest metrics; None: not known yet. Written by `status_metrics`, `best_model` and
    `merge`, and `not_shared` by `shared_metrics`."""

    metrics: dict[str, Any] = field(default_factory=dict)  # newest values of RoundResult's metrics
    pace_s: float = 0.0  # duration of a round, smoothed
    # If a script reported the newest accuracy: a lower bound of the records behind it.
    counted: int = 0
    # Why a metric is withheld from the neighbours, by the metric's name.
    not_shared: dict[str, Message] = field(default_factory=dict)
    best: BestFigures | None = None  # round and metrics of the best model (`best_model`)
    joint_best: JointBest | None = None  # None unless the script has `best` (`joint_choice`)
    last: ModelFigures | None = None  # round and metrics of the last model (`status_metrics`)
    not_chosen: str = ""  # why no best model is chosen at this peer, '' if one is
    # Set after the last round: how many models this peer has exchanged in the merge, and whether
    # all peers had the same model at that time.
    merged: MergeState | None = None


@dataclass(slots=True)
class Stall:
    """This peer's training makes no progress (`daemon.job.round.stalls`)."""

    since: float  # when the stall began, in Trio's time
    is_skipped: bool = False  # whether the others go on without it


@dataclass(slots=True)
class Health:
    """What is wrong with the run. Written by `monitors`, `lost_partners`, `stalls`, `work` and
    `failures`."""

    stall: Stall | None = None
    outlier: Message = NO_MESSAGE  # describes the last update that was held back as harmful
    slow: str = ""  # why this peer is slow, as other peers get it (`learner.job.reasons`)
    alone_rounds: int = 0  # successive rounds without another peer's model, up to the last one
    lost_partners: frozenset[str] = frozenset()  # the ids of partners that are no longer mixed
    worse: Message = NO_MESSAGE  # how much the model has got worse
    # The sudden drops of metrics that show a collapse; None before a model is loaded.
    drops: tuple[MetricDrop, ...] | None = None
    # The `own_` fields rest only on this site's records. Read them through `Progress.warnings`,
    # `standing` and `shortfall`, where the study's evaluation on all sites can overrule them.
    own_warnings: list[Message] = field(default_factory=list)
    own_standing: Standing = ""
    # The *shortfall*: why the model does not clearly beat the constant answer; empty if it does.
    own_shortfall: Message = NO_MESSAGE
    is_harmed: bool = False  # whether dead neurons or the mixing explain the shortfall
    failing: Message = NO_MESSAGE  # set while the learner fails repeatedly


@dataclass(slots=True)
class Ending:
    """When the run ends. Written by `early_end`, `work` and `conclusion`."""

    # Early stopping. Both rounds are 0 while there is no such round.
    # The last round that this peer proposes; `notice_values.ABSTAINS` leaves it to the others.
    ends_at: int = 0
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

    run: str = ""  # the id of the job's current version
    leader_name: str = ""  # '' if this peer is the leader
    status: Status = field(default_factory=lambda: Status(State.IDLE))  # see `daemon.job.life`
    round_at: float | None = None  # when this daemon's last round ended, in Unix time
    # The id of the run in which a study's evaluation on all sites' records has shown that the model
    # beats the constant answer, or ''.
    ahead_in: str = ""
    # By member, including this peer: a code that says whether it has declined or withdrawn.
    withdrawals: dict[str, str] = field(default_factory=dict)

    # Each new learner sets these.
    learner_pid: int | None = None
    is_ready: bool = False  # whether it has loaded its data and model
    part: int | None = None  # the index of this peer's part of the data set
    is_private: bool = False  # whether the job uses differential privacy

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
        """Whether the study's evaluation on all sites overrules this site's own bad result.

        One site's held-out records must not advise against a model that the study finds good. But
        signs of harm to this model are not overruled. The study cannot see them, because its
        cross-validation trains and evaluates models of its own.
        """
        health = self.health
        is_study_ahead = self.ahead_in == self.run
        if not health.own_shortfall or not is_study_ahead:
            return False
        return not (health.is_harmed or health.worse or health.drops)

    def begin_run(self, run: str, leader_name: str = "") -> None:
        self.run = run
        self.leader_name = leader_name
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
        """Return the progress as the control API has it. There, parts are numbered from 1."""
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
            "joint_statistics_from": self.results.metrics.get("joint_statistics_from"),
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
