"""This peer's progress in training, for the control API, the metrics and the neighbours."""

from __future__ import annotations

import time
from dataclasses import asdict, dataclass, field
from typing import Any, Literal

from daemon.job.state.roster import Site
from daemon.job.state.round_result import IN_STATUS, RoundResult
from gossipd.messages import NO_MESSAGE, Message, Remedy
from learner.protocol.messages import Evaluated

SMOOTHING = 0.05  # the share of the newest round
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
    """For how many pictures or different texts a pretrained base has computed the features."""

    done: int
    total: int
    left_s: float | None  # None until the speed is known

    def __str__(self) -> str:
        count = f"{self.done:,} of {self.total:,}"
        if self.left_s is None:
            return count
        if self.left_s < 90:
            return f"{count}, about {max(1, round(self.left_s))} s left"
        if self.left_s < 5400:
            return f"{count}, about {self.left_s / 60:.0f} min left"
        return f"{count}, about {self.left_s / 3600:.1f} h left"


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
class Progress:
    """The newest figures; None means not known yet. Accuracies are fractions, times in seconds."""

    run: str = ""  # the name of the job's run
    is_ready: bool = False  # whether the learner has loaded its data and model
    state: str = "idle"
    reason: Message = NO_MESSAGE
    told: str = ""  # the reason as other peers get it (`learner.job.reasons`)
    slow: str = ""  # why this peer is slow, in the same form
    worse: Message = NO_MESSAGE  # how much the model has got worse
    standing: Standing = ""
    shortfall: Message = NO_MESSAGE  # cause and remedy, if the standing is unclear or behind
    failing: Message = NO_MESSAGE  # while the learner fails repeatedly (`failures`)
    author: str = ""  # the name of the job's author, '' for this peer's owner
    round: int = 0
    rounds: int = 0
    step: int = 0  # completed batches of the round's local work, during long rounds
    steps: int = 0
    features: Features | None = None  # while the learner computes them
    awaited: tuple[str, ...] = ()  # the names of preparing members for which the first round waits
    roster: tuple[Site, ...] = ()  # the sites of a study (`readiness`)
    has_begun: bool = False  # whether it waits for them no more
    warnings: list[Message] = field(default_factory=list)
    pace_s: float = 0.0  # duration of a round, smoothed
    round_at: float | None = None  # when this daemon's last round ended, in Unix time
    alone_rounds: int = 0  # successive rounds without another peer's model, up to the last one
    earlier: int = 0  # rounds in which earlier runs trained the model
    first_weights: str = ""  # whose a training script has started from (`first_weights`)
    company: float = 0.0  # how many peers have trained together lately (`network_splits`)
    was_joint: bool = False  # whether this peer has trained this run with others
    is_spent: bool = False  # see messages.TrainState
    part: int | None = None
    samples: int = 0
    is_private: bool = False  # the job is: no peer gets the number of samples, not even roughly
    layout: str = ""
    layout_text: str = ""
    model_bytes: int = 0  # of a whole model, 0 if it is not known yet
    facts: str = ""  # see messages.TrainState, also for the next two
    preparation: int = 0
    depends_on_preparation: bool = False
    changes_in_version_3: bool = False
    meaning: str = ""  # see messages.TrainState, also for the next two
    frozen: str = ""
    freezing: int = 0
    notes: tuple[str, ...] = ()  # on this peer's data
    fingerprint: str = ""  # of this peer's records; it is never sent
    held_out: int = 0  # groups of held-out records, 0 if that is not known
    counted: int = 0  # the newest accuracy, if it is a script's own, rests on at least so many
    not_shared: dict[str, Message] = field(default_factory=dict)  # why, by a figure's name
    data_since: int = 0  # the rounds up to this one were evaluated on other data
    data_changed: str = ""  # how the data have changed during the run, '' if they have not
    # From the end of the last round on: how many models this peer has exchanged to merge them, and
    # whether all peers have the same.
    merged: dict[str, Any] | None = None
    best: dict[str, Any] | None = None  # round and figures of the best model (`best_model`)
    last: dict[str, Any] | None = None  # the same of the last model (`last_model`)
    not_chosen: str = ""  # why no best model is chosen at this peer, '' if one is
    patience_off: str = ""  # why `training.patience` does not count here, '' if it does
    sums: Sums | None = None  # None unless the run has masked sums
    learner_pid: int | None = None
    figures: dict[str, Any] = field(default_factory=dict)  # newest values of RoundResult's metrics
    checkpoint_round: int | None = None
    checkpoint_error: Message = NO_MESSAGE

    ends_at: int = 0  # the round in which this peer would end (`daemon.job.monitors.early_end`)
    last_round: int = 0  # the round in which all peers end, once they have agreed
    may_resume: bool = False  # after `finished alone`: training goes on if the others return

    is_harmed: bool = False  # whether dead units or mixing explain the `shortfall`
    ahead_in: str = ""  # the run whose study has beaten the constant answer on all sites' records

    def follow_study(self) -> None:
        """One site's held-out records must not advise against a model that the study finds good.
        Cross-validation judges other models, so signs of harm to this one stay."""
        is_harmed = self.is_harmed or self.worse
        if self.shortfall and self.ahead_in and self.ahead_in == self.run and not is_harmed:
            self.warnings = [text for text in self.warnings if text != self.shortfall]
            self.standing, self.shortfall = "unclear", SEE_STUDY

    def begin_run(self, run: str, author: str = "") -> None:
        """Another job begins: reset the figures of the last one."""
        self.run, self.author, self.slow, self.worse = run, author, "", NO_MESSAGE
        self.failing, self.standing, self.shortfall = NO_MESSAGE, "", NO_MESSAGE
        if self.state != "off":
            self.state, self.reason = "idle", Message("a new job has arrived")
        self.round = self.rounds = self.earlier = self.samples = self.step = self.steps = 0
        self.pace_s = self.company = 0.0
        self.was_joint, self.features, self.awaited = False, None, ()
        self.ends_at = self.last_round = 0
        self.is_spent = self.has_begun = False
        self.roster = ()
        self.layout = self.layout_text = self.facts = self.meaning = ""
        self.preparation, self.depends_on_preparation = 0, False
        self.changes_in_version_3 = False
        self.frozen, self.freezing = "", 0
        self.model_bytes = self.held_out = self.data_since = 0
        self.counted, self.not_shared = 0, {}
        self.fingerprint = self.data_changed = ""
        self.notes, self.merged, self.best, self.last = (), None, None, None
        self.not_chosen = self.patience_off = self.first_weights = ""
        self.warnings, self.alone_rounds = [], 0
        self.figures, self.sums = {}, None
        self.checkpoint_round, self.checkpoint_error = None, NO_MESSAGE

    def add(self, result: RoundResult) -> None:
        """A round has ended. The metrics of the last evaluation stay until the next one."""
        newest = {key: value for key, value in result.to_json().items() if value is not None}
        if result.reported:
            newest["reported"] = {**self.figures.get("reported", {}), **result.reported}
        self.figures |= newest
        if result.accuracy_after is not None:
            self.counted = result.seen.counted if result.seen is not None else 0
        if result.seen is not None:
            self.on_evaluated(result.seen, is_mixed=False)
        self.round_at, round_s = time.time(), result.round_s or 0.0
        self.pace_s += (round_s - self.pace_s) * (SMOOTHING if self.pace_s else 1.0)

    def on_evaluated(self, seen: Evaluated, *, is_mixed: bool = True) -> None:
        """The last model was evaluated. `is_mixed`: its figures also replace those after the last
        round's mixing."""
        self.last = seen.last or None
        if not seen.last:
            return
        self.not_chosen = seen.not_chosen
        if is_mixed:
            self.figures |= {"accuracy_after": seen.accuracy, "test_loss": seen.test_loss}
            self.counted = seen.counted
            if seen.figures:
                self.figures["reported"] = {**self.figures.get("reported", {}), **seen.figures}

    @property
    def left_s(self) -> float | None:
        """The estimated time until the last round, None while this peer does not train."""
        if self.state != "training" or not self.pace_s:
            return None
        return (self.rounds - self.round) * self.pace_s

    def to_json(self) -> dict[str, Any]:
        """The figures as returned by the control API, where parts are numbered from 1."""
        return {
            "state": self.state,
            "reason": str(self.reason),
            "round": self.round,
            "rounds": self.rounds,
            "left_s": self.left_s,
            "step": self.step,
            "steps": self.steps,
            "features": self.features and asdict(self.features),
            "roster": {"begun": self.has_begun, "sites": [site.to_json() for site in self.roster]}
            if self.roster
            else None,
            "warnings": [str(warning) for warning in self.warnings],
            "standing": self.standing,
            "shortfall": str(self.shortfall),
            "alone_rounds": self.alone_rounds,
            "earlier_rounds": self.earlier,
            "first_weights": self.first_weights,
            "part": None if self.part is None else self.part + 1,
            "samples": self.samples,
            "layout": self.layout,
            "model": self.layout_text,
            "preparation": self.preparation or None,
            "data_notes": list(self.notes),
            "data_since": self.data_since,
            "data_changed": self.data_changed,
            "merged": self.merged,
            "last": self.last,
            "best": self.best,
            "not_chosen": self.not_chosen,
            "patience_off": self.patience_off,
            "not_shared": [str(why) for why in self.not_shared.values()],
            "learner_pid": self.learner_pid,
            "learner_problem": str(self.failing),
            "checkpoint_round": self.checkpoint_round,
            "checkpoint_error": str(self.checkpoint_error),
            **{name: self.figures.get(name) for name in IN_STATUS},
        }
