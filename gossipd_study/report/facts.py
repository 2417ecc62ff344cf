"""Collects everything that the report on a run needs from the daemon's control API.

The other modules of the report read only `Facts`, which holds the API's results as plain JSON
(docs/programming/control-api.md). What the daemon does not know, for example of a run that an
earlier release trained, is missing or None.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, TypeVar

from cli.control.jobs import job as toml_of
from cli.control.privacy import epsilons
from cli.control.run_names import find_run, listed_runs
from cli.printable import printable, printable_answer
from gossipd.client import MAX_TIMEOUT_S, REFUSED, ControlError, Target, call
from gossipd.script.runs.credentials import without_credentials
from gossipd.tasks import DEFAULT, Task, task_named

if TYPE_CHECKING:
    from gossipd.api.approval import ShownJob
    from gossipd.api.comparison import ModelComparison
    from gossipd.api.metrics import StoredRound
    from gossipd.api.models import ModelEvaluation
    from gossipd.api.node import NodeStatus
    from gossipd.api.record import Contributions, RunRecord
    from gossipd.api.runs import DescribedRun
    from gossipd.api.sites import SiteTable
    from gossipd.api.study import StudyResults
    from gossipd.api.training import TrainStatus

Answer = TypeVar("Answer")

POINTS = 300  # rounds in a chart


def unknown() -> Any:
    """Return the empty object that stands for a result that the daemon has not given."""
    return {}


@dataclass(frozen=True, slots=True)
class Facts:
    """The daemon's replies about one run. What is not known is empty."""

    run: str
    toml: str  # the whole job as a file
    job: ShownJob
    info: NodeStatus
    rounds: list[StoredRound]  # metrics.get: evenly spread rounds, oldest first
    record: RunRecord = field(default_factory=unknown)  # job.record: the run's history
    sites: SiteTable = field(default_factory=unknown)  # model.sites: the figures that sites share
    evaluation: ModelEvaluation = field(default_factory=unknown)  # model.evaluate, at this site
    not_evaluated: str = ""  # why `evaluation` is empty
    spent: float | None = None  # the ε that is spent on this site's records
    status: TrainStatus = field(default_factory=unknown)  # train.status, if the run is current
    # The caller of `gather` fills in the next four, from `gossipctl compare`.
    comparison: ModelComparison = field(default_factory=unknown)
    not_compared: str = ""  # why `comparison` is empty
    verdict: str = ""  # whether joint training has paid off, in words
    picked: dict[str, str] = field(default_factory=dict)  # how each compared model was tuned
    answer: StudyResults = field(default_factory=unknown)  # job.results, if the job has an answer
    described: DescribedRun = field(default_factory=unknown)  # job.runs, of a script's run

    @property
    def settings(self) -> dict[str, Any]:
        """The job's settings, by section."""
        settings: dict[str, Any] = self.job["job"]
        return settings

    @property
    def trains(self) -> bool:
        """Whether the job trains a model, and does not only compute statistics."""
        return not self.settings.get("statistics", {}).get("only")

    @property
    def is_evaluated_locally(self) -> bool:
        """Whether the job has a model, but no evaluation of it over all sites."""
        return self.trains and not self.answer.get("evaluation")

    @property
    def is_private(self) -> bool:
        """Whether the job asks for differential privacy."""
        return bool(self.settings.get("privacy", {}).get("mechanism", "none") != "none")

    @property
    def contributions(self) -> Contributions:
        """Which sites have trained the model. The module `contributions` explains the keys."""
        contributions: Contributions = self.record.get("contributions", unknown())
        if contributions and "has_same_data" in self.evaluation:
            # The evaluation has just read the data, so it knows better whether they have changed.
            own = contributions["own"] | {"has_same_data": self.evaluation["has_same_data"]}
            return contributions | {"own": own}
        return contributions

    @property
    def has_trained_on_todays_data(self) -> bool:
        """False if this site took no step in the model's training, or has other data now."""
        own = self.contributions.get("own", {})
        return own.get("is_in_model") is not False and own.get("has_same_data") is not False

    @property
    def continues(self) -> bool:
        """Whether the run started from the model of an earlier run."""
        # "taken_before" lists the differentially private steps of the runs that it continues.
        return bool(self.contributions.get("continues") or self.record.get("taken_before"))

    @property
    def is_script(self) -> bool:
        """Whether the sites trained with their own scripts."""
        return bool(self.settings["model"]["name"] == "script")

    @property
    def has_scaled_targets(self) -> bool:
        """Whether the loss is that of a column's numbers divided by their spread.

        False for a survival task (`has_events`), although its time is a predicted number."""
        for column in self.settings.get("data", {}).get("columns", {}).values():
            if column.get("predict") and column.get("kind") == "number":
                return not self.task.has_events
        return False

    @property
    def data_notes(self) -> list[str]:
        """What gossipd noticed when it read this site's data."""
        return self.record.get("notes") or self.status.get("data_notes") or []

    @property
    def data_since(self) -> int:
        """The last round that was evaluated before the data changed, 0 if they never did."""
        return int(self.status.get("data_since") or self.record.get("data_since") or 0)

    @property
    def training_records(self) -> int | None:
        """This site's number of training records, None if it is not known."""
        count: int | None = self.record.get("records")
        if self.is_script and count == 1:  # the placeholder of a script that does not report it
            return None
        return count or None

    @property
    def task(self) -> Task:
        """What the model predicts. Raises ControlError if only the daemon knows this task."""
        try:
            return task_named(self.settings.get("data", {}).get("target", DEFAULT))
        except ValueError as error:
            raise ControlError(REFUSED, str(error)) from None

    @property
    def last_round(self) -> int:
        """The number of rounds that were done."""
        # A site that copied the last model from another site has no metrics of the last rounds.
        sources = [self.status, self.evaluation, *self.rounds]
        return max(int(source.get("round") or 0) for source in sources)


def gather(target: Target, run: str = "") -> Facts:
    """Ask the daemon about a run, by default the current one. Raises ControlError."""
    run_params = {"run": run} if run else {}
    job = call(target, "job.show", run_params)
    if job["job"] is None:
        message = "there is no job yet, so there is nothing to report: gossipctl job submit FILE"
        raise ControlError(REFUSED, message)
    job["job"] = without_credentials(job["job"])
    train_status = call(target, "train.status")
    is_current = train_status["job"] is not None and train_status["job"].get("run") == job["run"]
    record = call(target, "job.record", run_params)
    sites = call(target, "model.sites", {})
    evaluation: ModelEvaluation = unknown()
    reason = ""
    try:
        if not job["job"].get("statistics", {}).get("only"):
            evaluation = call(
                target._replace(timeout_s=MAX_TIMEOUT_S), "model.evaluate", run_params
            )
    except ControlError as error:
        if error.exit_code != REFUSED:
            raise
        reason = str(error)
    toml = "\n".join(map(printable, toml_of(job).split("\n")))
    facts = Facts(
        run=job["run"],
        toml=toml,
        job=job,
        info=call(target, "node.status"),
        rounds=_fetch_rounds(target, run_params),
        record=record,
        sites=sites if sites.get("run") == job["run"] else _stored_sites(record),
        evaluation=evaluation,
        not_evaluated=reason,
        spent=_spent_epsilon(job["job"].get("privacy", {}), record),
        status=train_status if is_current else unknown(),
        answer=call(target, "job.results", run_params)
        if _has_joint_results(job["job"])
        else unknown(),
    )
    if facts.is_script and (described := find_run(listed_runs(target), facts.run)):
        facts = replace(facts, described=described)
    # Names, reasons and settings come from other machines, so escape their control characters.
    names = [name for name in Facts.__slots__ if name != "toml"]
    return replace(facts, **{name: printable_answer(getattr(facts, name)) for name in names})


def _has_joint_results(job: dict[str, Any]) -> bool:
    """Whether a job computes any statistics or an evaluation over all sites."""
    statistics = job.get("statistics", {})
    choices = [statistics.get(key) for key in ("table_one", "regression", "curves")]
    choices.append(job.get("study", {}).get("evaluation"))
    return any(choice and choice != "none" for choice in choices)


def _stored_sites(record: RunRecord) -> SiteTable:
    """Return what model.sites said about an earlier run, from that run's history."""
    return {"sites": record.get("sites", []), "total": record.get("total")}


def _fetch_rounds(target: Target, run_params: dict[str, Any]) -> list[StoredRound]:
    """Fetch the metrics of up to POINTS evenly spread rounds, and of the newest one."""
    # The last round has two rows if there was a merge: the newest one says so.
    newest = call(target, "metrics.get", {"limit": 1, **run_params})["history"]
    sampled = call(target, "metrics.get", {"points": POINTS, **run_params})
    return [*sampled["history"], *newest]


def _spent_epsilon(privacy: dict[str, Any], record: RunRecord) -> float | None:
    """Compute the ε spent on this site's records, in this run and in those that it continues.

    It includes any ε that the owner has declared. Returns None if no private step was counted, or
    if the library that computes ε is missing."""
    # A phase is a number of DP-SGD steps with one noise and sampling rate. The keys that end in
    # "_before" are about the runs that this one continues.
    phases = [*record.get("taken_before", ()), *record.get("taken", ())]
    steps = [(phase["noise"], phase["rate"], phase["steps"]) for phase in phases]
    if not steps:
        return None
    try:
        (spent,) = epsilons((steps, privacy["delta"]))
    except ControlError:
        return None
    return spent + float(record.get("declared", 0.0) + record.get("declared_before", 0.0))
