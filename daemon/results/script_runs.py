"""Describes the runs of a job's scripts, so that the owner can compare them in a table.

A row of the table is one run, with its versions from the oldest to the newest. It has several if it
was interrupted and submitted again. A run's `owners` are the members that trained it, or were
expected to.

A string that is named `run`, such as `posted.run`, is a version's id. The exception is the setting
`experiment.run`, which is the name that a script gives its run. `experiment.number` is 0 for a run
outside of an experiment.

The descriptions come from the table of runs (`daemon.job.state.run_table`). No checkpoint is opened
and no job is checked, so that hundreds of runs take milliseconds.
"""

from __future__ import annotations

import functools
import json
import math
from collections import Counter
from dataclasses import dataclass
from typing import Any

from daemon.job.local_job import LocalJob
from daemon.job.monitors.best_model import FILE as BEST_FILE
from daemon.job.monitors.pace import REMEMBERED_ROUNDS
from daemon.job.monitors.status_metrics import final_metrics, has_evaluation, newest_metrics
from daemon.job.posting.posted_job import PostedJob
from daemon.job.state.round_result import RoundResult
from daemon.job.state.run_code import OwnerCode, read_run_code
from daemon.job.state.run_table import (
    TABLE,
    Outcome,
    Readable,
    Row,
    best_key,
    encoded,
    is_in_table,
    job_key,
    last_row_like,
    outcome_key,
    read_outcome,
    read_revisions,
    read_rows,
    row_of,
)
from daemon.job.training.checkpoint_folders import checkpoint_dir, saved_runs
from daemon.results.run_history import ENDS, stored_history
from daemon.storage.job_store import JobStore
from gossipd.api.metrics import BestFigures
from gossipd.api.runs import DescribedRun, RunBest, RunOwner
from gossipd.script.runs.credentials import without_credentials
from learner.job.algorithms import UNKNOWN_REVISION, settled_revision
from learner.job.settings import Job
from learner.metadata.checkpoint_metadata import checkpoint_files
from learner.schema import as_table, flat

QUESTION = "How well does a joint model predict the outcome?"
OF_EARLIER_MODEL = "The script's evaluate has not seen the final model of this run."
NOT_SAVED = "The final model of this run could not be saved here."
REVISED = "This run went on with another revision of its algorithm: {}."
EDITED = "The script's code was edited during this run."
SAME_SETTINGS = "The same settings."
# These settings say which run it is, and not how it trains.
NOT_COMPARED = ("experiment.", "training.start")
ALGORITHM = "algorithm.name"
REVISION = "algorithm.revision"  # no job has this key, but runs are compared by it as by a setting
CONFIG = "experiment.config."
MAX_MERGES = 10_000  # a finished run gets one more stored merge each time it is started again


class _Settings(dict[str, Any]):
    """The settings of a stored job, by dotted keys. To save memory, only the values that differ
    from the defaults are stored. Any other key gives its default.
    """

    def __init__(self, job_text: str) -> None:
        settings = flat(json.loads(job_text or "{}"))
        defaults = _defaults()
        super().__init__(
            (key, value)
            for key, value in settings.items()
            if key not in defaults or value != defaults[key]  # a config's value may be None
        )

    def __missing__(self, key: str) -> Any:
        return _defaults().get(key)


@dataclass(frozen=True, slots=True)
class _Run:
    """A run with all that is stored about it. `number` is that of its row in the table; None if it
    has not trained here yet.
    """

    number: int | None
    versions: list[str]
    settings: _Settings
    outcome: Outcome | None
    revisions: list[str]  # of its algorithm, the oldest first; empty if it has not trained here

    @property
    def revision(self) -> str:
        return ", then ".join(self.revisions) or UNKNOWN_REVISION

    @property
    def config(self) -> dict[str, Any]:
        keys = [key for key in self.settings if key.startswith(CONFIG)]
        return {key.removeprefix(CONFIG): self.settings[key] for key in keys}


def has_table(job: LocalJob) -> bool:
    """Whether the current job is one whose runs are compared in a table."""
    return job.posted is not None and is_in_table(job.posted.job)


def describe_runs(job: LocalJob, posted: PostedJob) -> list[DescribedRun]:
    """Describe all stored runs and that of the current job `posted`, the oldest first. This blocks,
    so call it in a thread.
    """
    runs = _read_runs(job.local.run_table, posted)
    differing = _differing_keys([run for run in runs if run.number is not None])
    has_revised_algorithm = _has_revised_algorithm(runs)
    # Numbers the experiments 1, 2, 3 … for the table, by their `experiment.number`.
    experiments: dict[int, int] = {}
    rows = {version: run.number for run in runs for version in run.versions}
    repeats = Counter[str]()  # how many runs so far had the same `compared` values
    described: list[DescribedRun] = []
    previous: dict[str, Any] | None = None  # the compared values of the previous run
    for number, run in enumerate(runs, start=1):
        name = run.settings["experiment.run"]
        config = run.config
        settings = {key: run.settings[key] for key in differing}
        if has_revised_algorithm and run.revisions:
            settings[REVISION] = run.revision
        if experiment := run.settings["experiment.number"]:
            experiments.setdefault(experiment, len(experiments) + 1)
        compared = {"run": name, **{f"config.{key}": config[key] for key in config}, **settings}
        entry = _describe(job, run, number, is_current=posted.run in run.versions)
        if parent := run.settings["experiment.parent"]:
            is_best = run.settings["experiment.parent_best"]
            entry["parent"] = {"run": parent, "number": rows.get(parent), "is_best": is_best}
            compared["parent"] = f"{parent}, best" if is_best else parent
        if entry["code"]:
            compared["code"] = entry["code"]
        repeat_key = json.dumps(compared, sort_keys=True)
        repeats[repeat_key] += 1
        entry["changes"] = [] if previous is None else _changes(previous, compared)
        entry["name"] = name
        entry["config"] = without_credentials(config, is_config=True, for_owner=True)
        entry["settings"] = settings
        entry["local_steps"] = run.settings["training.local_steps"]
        entry["experiment"] = experiments.get(experiment)
        entry["repeat"] = repeats[repeat_key]
        described.append(entry)
        previous = compared
    return described


def numbered_runs(store: Readable, posted: PostedJob) -> list[tuple[int, str, str]]:
    """List each run's number, its name, and the id of its last version. This blocks."""
    numbered = enumerate(_read_runs(store, posted), start=1)
    return [(number, run.settings["experiment.run"], run.versions[-1]) for number, run in numbered]


def names_by_version(store: JobStore) -> dict[str, tuple[int, str]]:
    """Return the row number and the name of each version's run. This blocks."""
    names: dict[str, tuple[int, str]] = {}
    for number, row in enumerate(read_rows(store), start=1):
        name = _Settings(store.get(job_key(row.versions[-1])))["experiment.run"]
        names |= dict.fromkeys(row.versions, (number, name))
    return names


def versions_of_experiment(store: JobStore, number: int) -> set[str]:
    """Return the versions that have trained the experiment with this `experiment.number`."""
    versions: set[str] = set()
    for row in read_rows(store) if number else ():  # 0 is no experiment
        if _Settings(store.get(job_key(row.versions[-1])))["experiment.number"] == number:
            versions.update(row.versions)
    return versions


def rounds_of(
    store: JobStore, run: str, *, since: int, limit: int, before: int
) -> list[dict[str, Any]]:
    """Return the metrics of the newest `limit` rounds with `since` <= number < `before`, the oldest
    first. They are those of the version `run`, and of its row's earlier versions. This blocks.
    """
    if (row := row_of(read_rows(store), run)) is None:
        return store.rounds(run, since=since, limit=limit, before=before)
    outcome = read_outcome(store, row)
    history: list[dict[str, Any]] = []
    # Go from this version back to the first. A version may have repeated the last rounds of the one
    # before it, so each earlier version adds only the rounds before those that are collected.
    for version in row.versions[row.versions.index(run) :: -1]:
        end = min([before, *(stored["round"] for stored in history)])
        late_merges = _merges_after_end(store, version, outcome)
        rounds = store.rounds(version, since=since, limit=limit + len(late_merges), before=end)
        history = [stored for stored in rounds if stored not in late_merges] + history
    return history[-limit:]


def _merges_after_end(store: JobStore, run: str, outcome: Outcome | None) -> list[dict[str, Any]]:
    """Return the stored merges that came after the run's end, which are not part of its result.

    A merge is stored like a round, with the key "merged". Peers that start a finished run again
    repeat its merge, perhaps with another evaluation.
    """
    if outcome is None:
        return []
    rounds = store.rounds(run, since=outcome.round, limit=MAX_MERGES)
    merges = [stored for stored in rounds if stored.get("merged") is not None]
    return [stored for stored in merges if stored["at"] > outcome.at]


def _read_runs(store: Readable, posted: PostedJob) -> list[_Run]:
    """Read the table's runs. The current run is added at the end if it has no row yet."""
    rows = read_rows(store)
    runs = []
    current = row_of(rows, posted.run)
    begun = last_row_like(rows, posted.job)  # the newest row with the same [experiment]
    if current is None and begun is not None and read_outcome(store, begun) is None:
        current = begun  # the current version will continue that unfinished run
        current.versions.append(posted.run)
    for number, row in enumerate(rows, start=1):
        version = row.versions[-1]
        text = posted.text if version == posted.run else store.get(job_key(version))
        settings = _Settings(text)
        revisions = _revisions(store, row, settings[ALGORITHM])
        runs.append(_Run(number, row.versions, settings, read_outcome(store, row), revisions))
    if current is None:
        runs.append(_Run(None, [posted.run], _Settings(posted.text), None, []))
    return runs


def _revisions(store: Readable, row: Row, algorithm: str) -> list[str]:
    """Return the revisions with which a run has trained its last version's `algorithm`."""
    revisions = []
    for version in row.versions:
        is_last = version == row.versions[-1]
        if is_last or _Settings(store.get(job_key(version)))[ALGORITHM] == algorithm:
            revisions += read_revisions(store, version)
    return list(dict.fromkeys(settled_revision(algorithm, revision) for revision in revisions))


def _has_revised_algorithm(runs: list[_Run]) -> bool:
    """Whether two runs have trained with different revisions of one algorithm."""
    trained = {(run.settings[ALGORITHM], run.revision) for run in runs if run.revisions}
    return len(trained) > len({algorithm for algorithm, _ in trained})


@functools.cache
def _defaults() -> dict[str, Any]:
    return flat(json.loads(json.dumps(as_table(Job()))))


def _differing_keys(runs: list[_Run]) -> list[str]:
    """Return the keys of the settings in which any two of the runs differ."""
    keys = {key for run in runs for key in run.settings if not key.startswith(NOT_COMPARED)}
    return sorted(key for key in keys if len({repr(run.settings[key]) for run in runs}) > 1)


def _changes(before: dict[str, Any], now: dict[str, Any]) -> list[str]:
    """Return a sentence for each changed value. A credential's change is named, but not shown."""
    changes = []
    shown_before = without_credentials(before, for_owner=True)
    shown_now = without_credentials(now, for_owner=True)
    for key in now | before:
        if json.dumps(before.get(key)) != json.dumps(now.get(key)):
            old = json.dumps(shown_before.get(key), ensure_ascii=False)
            new = json.dumps(shown_now.get(key), ensure_ascii=False)
            changes.append(f"{key}: {new}, and before {old}.")
    return changes or [SAME_SETTINGS]


def _describe(job: LocalJob, run: _Run, number: int, *, is_current: bool) -> DescribedRun:
    """Describe one run, as far as that does not depend on the other runs."""
    version = run.versions[-1]
    outcome = run.outcome
    left_out = run.settings["study.without"]
    folder = checkpoint_dir(job.config.data_dir, version)
    code = read_run_code(job.local.run_table, run.versions)
    entry: DescribedRun = {
        "run": version,
        "number": number,
        "at": None,
        "is_current": is_current,
        "is_finished": outcome is not None,
        "question": QUESTION,
        "sites": [site for site in run.settings["study.sites"] if site not in left_out],
        "changes": [],
        "answer": [],
        "warnings": [],
        "has_model": bool(checkpoint_files(folder)),
        "row": run.number,
        "versions": run.versions,
        "state": job.local.progress.state.value if is_current else "replaced",
        "round": 0,
        "metrics": {},
        "records": 0,
        "rounds": run.settings["training.rounds"],
        "model_sha256": "",
        "earlier_metrics": {},
        "owners": [],
        "is_complete": None,
        "missing": "",
        "last_complete_round": None,
        "best": _best_model(job, version),
        "mean_metrics": {},
        "algorithm_revision": run.revision,
        "code": code.own[-1] if code.own else "",
        "parent": None,
    }
    if len(code.own) > 1:
        entry["warnings"].append(EDITED)
    if len(run.revisions) > 1:
        entry["warnings"].append(REVISED.format(run.revision))
    if outcome is not None:
        _add_outcome(entry, outcome, me=job.local.overlay.my_id)
        for owner in entry["owners"]:
            known = code.owners.get(owner["peer"], OwnerCode(""))
            owner["code"] = known.hash
            owner["has_leaders_code"] = known.is_leaders
        return entry
    # The run has not finished, so show its last stored round. `limit=1` gives a version's newest
    # round, and later versions overwrite earlier ones.
    for trained_version in run.versions:
        for stored in job.local.store.rounds(trained_version, since=0, limit=1):
            entry["at"] = stored["at"]
            entry["round"] = stored["round"]
    return entry


def _best_model(job: LocalJob, version: str) -> RunBest | None:
    """Describe the model that the owners have chosen together; None if there is none."""
    store = job.local.store
    best: BestFigures | None
    if version == job.run and job.local.progress.is_ready:  # a full disk may have stored nothing
        best = job.local.progress.results.best
    elif text := store.get(best_key(version)):
        best = json.loads(text)
    else:  # earlier releases have it only in the history
        best = stored_history(store, version).get("best")
    if not best or "owners" not in best or (score := best["figures"].get(best["by"])) is None:
        return None
    return {
        "round": best["round"],
        "metric": best["by"],
        "score": score,
        "owners": best["owners"],
        "candidates": best.get("candidates"),
        "has_model": (checkpoint_dir(job.config.data_dir, version) / BEST_FILE).is_file(),
    }


def _add_outcome(entry: DescribedRun, outcome: Outcome, *, me: str) -> None:
    """`outcome.last` is the final model's evaluation."""
    entry["at"] = outcome.at
    entry["state"] = "finished alone" if outcome.is_alone else "finished"
    entry["round"] = outcome.round
    entry["metrics"] = outcome.metrics
    entry["records"] = outcome.last.get("records", 0)
    if outcome.last:
        entry["answer"] = [f"{outcome.last['text']}."]
    if outcome.is_of_earlier_model:
        entry["warnings"].append(OF_EARLIER_MODEL)
    if not outcome.is_saved:
        entry["warnings"].append(NOT_SAVED)
    entry["model_sha256"] = outcome.final_sha256 or outcome.model_sha256
    entry["earlier_metrics"] = outcome.earlier_metrics
    entry["owners"] = _describe_owners(outcome, me=me)
    entry["is_complete"] = outcome.is_complete
    entry["missing"] = outcome.absences
    # The last round to which all owners contributed. Its model is kept beside the checkpoints.
    if entry["has_model"]:
        entry["last_complete_round"] = outcome.last_complete_round
    entry["mean_metrics"] = _mean_metrics(entry["owners"])


def _describe_owners(outcome: Outcome, *, me: str) -> list[RunOwner]:
    owners: list[RunOwner] = []
    for owner in outcome.owners:
        is_me = owner.peer == me
        owners.append(
            {
                "peer": owner.peer,
                "name": owner.name,
                "is_me": is_me,
                "rounds": owner.rounds,
                "missing": owner.missing,
                "extra_rounds": owner.extra_rounds,
                "steps_share": owner.steps_share,
                "metrics": outcome.scores if is_me else owner.metrics,
                "records": outcome.last.get("records", 0) if is_me else owner.records,
            }
        )
    return owners


def _mean_metrics(owners: list[RunOwner]) -> dict[str, float]:
    """Average each metric over the owners that have it, weighted by their numbers of evaluation
    records. A metric that only this peer has is left out.

    If any owner's number is not known, all owners get the same weight.
    """
    shown = [name for owner in owners if not owner["is_me"] for name in owner["metrics"]]
    means = {}
    for name in dict.fromkeys(shown):
        scored = [owner for owner in owners if name in owner["metrics"]]
        weights = [owner["records"] for owner in scored]
        if not all(weights):
            weights = [1] * len(scored)
        total = sum(weights)
        pairs = zip(scored, weights, strict=True)
        means[name] = math.fsum(
            owner["metrics"][name] * (weight / total) for owner, weight in pairs
        )
    return means


# Runs of releases that kept no table.


async def adopt_earlier_runs(job: LocalJob) -> bool:
    """Build the table from the checkpoints and histories of an earlier release, unless the table
    exists.

    Call this before the job trains. Returns whether any run was entered.
    """
    if values := await job.local.store.in_thread(_first_table, job):
        job.local.remember(values)
    return bool(values.keys() - {TABLE})


def _first_table(job: LocalJob) -> dict[str, str]:
    """Return the keys and values to store: the table, and each run's job and outcome. Empty if the
    table exists, or if there are no checkpoints.
    """
    store = job.local.store
    if store.get(TABLE) or not (runs := saved_runs(job.config.data_dir)):
        return {}
    values = {}
    rows = []
    for saved in sorted(runs, key=lambda saved: int(saved.run.partition("-")[0])):
        if saved.metadata is None or not saved.metadata.round:
            continue
        if (settings := saved.job) is None or not is_in_table(settings):
            continue
        rows.append(Row([saved.run], ""))
        values[job_key(saved.run)] = saved.metadata.job
        if outcome := _earlier_outcome(store, saved.run, saved.metadata.round):
            values[outcome_key(saved.run)] = encoded(outcome)
    return values | {TABLE: encoded(rows)}


def _earlier_outcome(store: JobStore, run: str, last_round: int) -> Outcome | None:
    """Rebuild a run's outcome from its stored events and rounds; None if it has not ended."""
    history = stored_history(store, run)
    ends = [event for event in history["events"] if event["kind"] in ENDS]
    if not ends:
        return None
    newest: dict[str, float] = {}  # each metric's newest value in the last stored rounds
    was_evaluated = False
    for stored in store.rounds(run, since=0, limit=REMEMBERED_ROUNDS):
        result = RoundResult.from_json(stored)
        newest |= newest_metrics(result)
        was_evaluated |= has_evaluation(result)
    last = dict(history.get("last") or {})  # the evaluation of the final model, if there was one
    return Outcome(
        at=ends[0]["at"],
        round=last_round,
        is_alone=all(event["kind"] == "train.finished_alone" for event in ends),
        metrics=final_metrics(newest, last),
        last=last,
        is_of_earlier_model=was_evaluated and not last,
    )
