"""Ask the daemon for all that a report says. What it does not know, for example of a run that an
earlier version trained, is missing or None."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Any

from cli.control.jobs import job as toml_of
from cli.control.privacy import epsilons
from cli.printable import printable, printable_answer
from gossipd.client import MAX_TIMEOUT_S, REFUSED, ControlError, Target, call
from gossipd.tasks import DEFAULT, Task, task_named

POINTS = 300  # rounds in a chart


@dataclass(frozen=True, slots=True)
class Facts:
    """`toml`: the whole job as a file. `job`, `record`, `sites`, `evaluation`: the answers of
    job.show, job.record, model.sites and model.evaluate. `rounds`: metrics of rounds, evenly
    spread, oldest first. `spent`: the ε of private steps. `status`: train.status if the run is the
    current one. `comparison`: an answer of `gossipctl compare` about the model and the data as they
    are now, with its `verdict` and how each model was `picked`, in words; `not_compared` says why
    there is none. `answer`: job.results, if the job asks for one."""

    run: str
    toml: str
    job: dict[str, Any]
    info: dict[str, Any]
    rounds: list[dict[str, Any]]
    record: dict[str, Any] = field(default_factory=dict)
    sites: dict[str, Any] = field(default_factory=dict)
    evaluation: dict[str, Any] = field(default_factory=dict)
    not_evaluated: str = ""
    spent: float | None = None
    status: dict[str, Any] = field(default_factory=dict)
    comparison: dict[str, Any] = field(default_factory=dict)
    not_compared: str = ""
    verdict: str = ""
    picked: dict[str, str] = field(default_factory=dict)
    answer: dict[str, Any] = field(default_factory=dict)

    @property
    def trains(self) -> bool:
        """Whether the job has a model."""
        return not self.job["job"].get("statistics", {}).get("only")

    @property
    def is_private(self) -> bool:
        """Whether the job asks for differential privacy."""
        return bool(self.job["job"].get("privacy", {}).get("mechanism", "none") != "none")

    @property
    def contributions(self) -> dict[str, Any]:
        """Whose records are in the model; {} from a daemon of an earlier release."""
        found: dict[str, Any] = self.record.get("contributions", {})
        if found and "has_same_data" in self.evaluation:  # of a checkpoint, on the files of today
            return found | {
                "own": found["own"] | {"has_same_data": self.evaluation["has_same_data"]}
            }
        return found

    @property
    def has_trained_on_todays_data(self) -> bool:
        """False if this site took no step in the model's training, or has other data now."""
        own = self.contributions.get("own", {})
        return False not in (own.get("is_in_model"), own.get("has_same_data"))

    @property
    def continues(self) -> bool:
        """Whether the model has the training of earlier runs."""
        return bool(self.contributions.get("continues") or self.record.get("taken_before"))

    @property
    def is_script(self) -> bool:
        """Whether the sites trained with their own scripts."""
        return bool(self.job["job"]["model"]["name"] == "script")

    @property
    def has_scaled_targets(self) -> bool:
        """Whether the loss is that of a column's numbers divided by their spread."""
        columns = self.job["job"].get("data", {}).get("columns", {}).values()
        has_number = any(one.get("predict") and one.get("kind") == "number" for one in columns)
        return has_number and not self.task.has_events

    @property
    def data_since(self) -> int:
        """The last round that was evaluated before the data changed, 0 if they never did."""
        return int(self.status.get("data_since") or self.record.get("data_since") or 0)

    def records(self, told: int | None) -> int | None:
        """A site's number of training records, None if it is not known: 1 stands for a training
        script that does not tell."""
        return None if not told or (self.is_script and told == 1) else told

    @property
    def task(self) -> Task:
        """What the model predicts. Raises ControlError if only the daemon knows this task."""
        try:
            return task_named(self.job["job"].get("data", {}).get("target", DEFAULT))
        except ValueError as error:
            raise ControlError(REFUSED, str(error)) from None

    @property
    def last_round(self) -> int:
        """How many rounds were done. A site that took the last model from another one has no
        metrics of the last rounds."""
        known = [self.status, self.evaluation, *self.rounds]
        return max(int(one.get("round") or 0) for one in known)


def gather(target: Target, run: str = "") -> Facts:
    """Everything about the current run, or another one. Raises ControlError."""
    chosen = {"run": run} if run else {}
    job = call(target, "job.show", chosen)
    if job["job"] is None:
        message = "there is no job yet, so there is nothing to report: gossipctl job submit FILE"
        raise ControlError(REFUSED, message)
    current = call(target, "train.status")
    is_current = (current["job"] or {}).get("run") == job["run"]
    record = _known(target, "job.record", chosen)
    sites = _known(target, "model.sites", {})
    patient, evaluation, reason = target._replace(timeout_s=MAX_TIMEOUT_S), {}, ""
    try:
        if not job["job"].get("statistics", {}).get("only"):
            evaluation = call(patient, "model.evaluate", chosen)
    except ControlError as error:
        if error.exit_code != REFUSED:
            raise
        reason = str(error)
    toml = "\n".join(map(printable, toml_of(job).split("\n")))
    found = Facts(
        run=job["run"],
        toml=toml,
        job=job,
        info=call(target, "node.status"),
        rounds=_rounds(target, chosen),
        record=record,
        sites=sites if sites.get("run") == job["run"] else _stored_sites(record),
        evaluation=evaluation,
        not_evaluated=reason,
        spent=_spent(job["job"].get("privacy", {}), record),
        status=current if is_current else {},
        answer=_known(target, "job.results", chosen) if _asks_for_answer(job["job"]) else {},
    )
    # Names, reasons and settings come from other machines.
    names = [name for name in Facts.__slots__ if name != "toml"]
    return replace(found, **{name: printable_answer(getattr(found, name)) for name in names})


def _asks_for_answer(job: dict[str, Any]) -> bool:
    asked = [job.get("statistics", {}).get(key) for key in ("table_one", "regression", "curves")]
    return any(one and one != "none" for one in (*asked, job.get("study", {}).get("evaluation")))


def _stored_sites(record: dict[str, Any]) -> dict[str, Any]:
    return {"sites": record.get("sites", []), "total": record.get("total")}


def _rounds(target: Target, chosen: dict[str, Any]) -> list[dict[str, Any]]:
    # The last round has two rows if the models were averaged at the end: the newest one says so.
    newest: list[dict[str, Any]] = call(target, "metrics.get", {"limit": 1, **chosen})["history"]
    spread = _known(target, "metrics.get", {"points": POINTS, **chosen})
    # Daemons of the first release do not know `points`.
    spread = spread or call(target, "metrics.get", {"limit": POINTS})
    return [*spread["history"], *newest]


def _known(target: Target, method: str, params: dict[str, Any]) -> dict[str, Any]:
    """The answer, {} from a daemon that does not have the method or a parameter."""
    try:
        answer: dict[str, Any] = call(target, method, params)
    except ControlError as error:
        kind = error.data.get("kind") if isinstance(error.data, dict) else None
        if kind in ("method_not_found", "invalid_params"):
            return {}
        raise
    return answer


def _spent(privacy: dict[str, Any], record: dict[str, Any]) -> float | None:
    """The ε that this peer's records have spent in the run and in those that it continues; None if
    nothing was counted, or if the library that computes it is missing."""
    taken = [*record.get("taken_before", ()), *record.get("taken", ())]
    steps = [(one["noise"], one["rate"], one["steps"]) for one in taken]
    if not steps:
        return None
    try:
        (spent,) = epsilons((steps, privacy["delta"]))
    except ControlError:
        return None
    return spent + float(record.get("declared", 0.0) + record.get("declared_before", 0.0))
