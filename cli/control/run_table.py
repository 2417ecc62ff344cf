"""Formats the tables of `gossipctl job runs`: all runs of scripts, or the owners of one run.

A run is *incomplete* if an owner was missing from some of its rounds; its key "missing" then says
so in words. An owner's *scores* are the final model's metrics on its held-out records, and
"mean_metrics" has their means over the owners that share them.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any

from cli.control.run_names import differing_settings
from cli.printable import printable
from cli.tables import moment, number, table
from gossipd.tasks.metrics import METRICS
from gossipd.trainers.evaluation import SPEEDS

if TYPE_CHECKING:
    from gossipd.api.runs import DescribedRun, RunBest

TRAIN_LOSS = "train_loss"
# gossipd computes many metrics from a script's outputs. The table has room only for these.
MAIN_METRICS = ("auroc", "r2", "c_index")
# The Trainers of transformers and TRL log these. They are worth a curve, but say nothing of the
# model.
PROGRESS = ("epoch", "grad_norm", "learning_rate", "num_tokens", "num_input_tokens_seen")
MAX_METRICS = 4  # columns in the table of runs
MAX_WIDTH = 120  # characters; further columns go into another table below
WARNING_SIGN = "*"  # after the state of a run that has warnings
EARLIER = "~"  # before a metric whose value is from an earlier round than the last
EARLIER_NOTE = f"{EARLIER} the script has not reported this metric for the last round"
BEST_NOTE = (
    "the best score is the owners' mean, and optimistic: the same records have chosen the model"
)
OTHER_CODE_NOTE = "OTHER CODE names the owners whose scripts differ from the leader's"
CODE_DIGITS = 6
MAX_NOTES = 5  # the most notes on incomplete runs
MAX_NAMES = 5  # the most names of owners in a cell

Columns = list[tuple[str, Sequence[Any]]]  # each with its title, and a cell for each run


def run_table(runs: Sequence[DescribedRun]) -> str:
    """Format the table of runs and the notes below it. Each run must have the key `row`, and the
    oldest must come first. `row` is None for a current run that has not trained at this peer yet.
    """
    begun = [run for run in runs if run["row"] is not None]
    parts = (
        [_table(begun), "\n".join(_notes(begun))] if begun else ["no script has trained here yet"]
    )
    for run in runs:
        if run["row"] is None:
            name = f" {run['name']!r}" if run["name"] else ""
            parts.append(f"the current run{name} has not trained here yet ({run['state']})")
    return "\n\n".join(parts)


def _table(runs: Sequence[DescribedRun]) -> str:
    """Format the table, without the columns that would tell nothing."""
    columns: Columns = [("RUN", [run["row"] for run in runs])]
    experiments = [run["experiment"] for run in runs]
    # Experiments are worth a column only if there are several, and one has several runs.
    if 1 < len(set(experiments)) < len(runs):
        columns.append(("EXPERIMENT", experiments))
    if any(run["name"] for run in runs):
        columns.append(("NAME", [run["name"] or None for run in runs]))
    columns += differing_settings(runs).items()  # one column for each setting that differs
    if any(run.get("parent") for run in runs):
        columns.append(("FROM", [_parent(run) for run in runs]))
    codes = [run.get("code", "")[:CODE_DIGITS] or None for run in runs]
    if len(set(codes) - {None}) > 1:
        columns.append(("CODE", codes))
    if any(run["repeat"] > 1 for run in runs):
        columns.append(("REPEAT", [run["repeat"] for run in runs]))
    columns.append(("STATE", [_state(run) for run in runs]))
    if any(len(run.get("owners", ())) > 1 for run in runs):
        columns.append(("OWNERS", [_owner_count(run) for run in runs]))
    if any(map(_with_other_code, runs)):
        columns.append(("OTHER CODE", [_with_other_code(run) for run in runs]))
    columns.append(("TIME", [moment(run["at"]) if run["at"] else None for run in runs]))
    # This peer's own scores.
    titles = {title for title, _ in columns}
    scores: Columns = []
    for name in _shown_metrics(runs):
        title = f"final {name}" if name in titles else name  # a key of the config has this name
        scores.append((title, [_metric(run, name) for run in runs]))
    means: Columns = []
    if any(run.get("mean_metrics") for run in runs):
        means.append(("MEAN OF", [_scoring_owners(run) for run in runs]))
    averaged = {name: None for run in runs for name in run.get("mean_metrics", ())}
    for name in result_names(averaged)[:MAX_METRICS]:
        cells = [number(run.get("mean_metrics", {}).get(name)) for run in runs]
        means.append((f"mean {name}", cells))
    return _stacked(columns, scores, means, _best_columns([run.get("best") for run in runs]))


def _stacked(first: Columns, *groups: Columns) -> str:
    """Format groups of columns side by side. A group that would make the lines too long begins
    another table, which repeats the runs' numbers."""
    tables = [first]
    for group in filter(None, groups):
        if max(map(len, _formatted(tables[-1] + group).splitlines())) > MAX_WIDTH:
            tables.append(first[:1])
        tables[-1] = tables[-1] + group
    return "\n\n".join(map(_formatted, tables))


def _formatted(columns: Columns) -> str:
    cells = list(zip(*(values for _, values in columns), strict=True))
    return table([title for title, _ in columns], cells)


def _best_columns(models: Sequence[RunBest | None]) -> Columns:
    """Return the columns on the models that the owners have chosen; none if no run has one."""
    if not any(models):
        return []
    columns: Columns = [
        ("BEST ROUND", [best and best["round"] for best in models]),
        ("CANDIDATES", [best and best["candidates"] for best in models]),
    ]
    for name in dict.fromkeys(best["metric"] for best in models if best):
        scores = [best["score"] if best and best["metric"] == name else None for best in models]
        columns.append((f"best {name}", [number(score) for score in scores]))
    return columns


def _parent(run: DescribedRun) -> str | None:
    """Name the model from which a run has begun, as in "2" or "2, best"."""
    if not (parent := run.get("parent")):
        return None
    name = str(parent["number"] or parent["run"])
    return f"{name}, best" if parent["is_best"] else name


def _state(run: DescribedRun) -> str:
    """Format a run's state, as in "finished, incomplete*" or "training, round 3"."""
    if not run["is_finished"]:
        return f"{run['state']}, round {run['round']}"
    state = f"{run['state']}, incomplete" if run.get("missing") else run["state"]
    return state + WARNING_SIGN if run["warnings"] else state


def _owner_count(run: DescribedRun) -> str | None:
    """Format how many owners took part in all rounds of a run, as in "2 of 3". Returns None if
    the run lists no owners.
    """
    if not (owners := run.get("owners")):
        return None
    if run["is_complete"] is None:  # it is not known whether an owner was missing
        return f"? of {len(owners)}"
    # An owner with extra rounds makes the run incomplete, but it has taken part.
    present = [owner for owner in owners if not owner["missing"] or owner.get("extra_rounds")]
    return f"{len(present)} of {len(owners)}"


def _with_other_code(run: DescribedRun) -> str | None:
    """Name the owners whose scripts are known to differ from the leader's."""
    owners = run.get("owners", ())
    names = sorted(owner["name"] for owner in owners if owner.get("has_leaders_code") is False)
    if len(names) > MAX_NAMES:
        return f"{len(names)} of {len(owners)}"
    return ", ".join(names) or None


def _code_note(run: DescribedRun) -> str:
    """Say whose scripts equal the leader's; '' if that is known of no owner."""
    groups = {True: "the leader's code", False: "other code", None: "not compared"}
    names: dict[bool | None, list[str]] = {}
    for owner in run["owners"]:
        names.setdefault(owner.get("has_leaders_code"), []).append(owner["name"])
    if set(names) == {None}:
        return ""
    return "; ".join(f"{groups[key]}: {', '.join(names[key])}" for key in groups if key in names)


def _scoring_owners(run: DescribedRun) -> str | None:
    """Say whose scores the run's means include. Means over different owners cannot be compared."""
    if not run["mean_metrics"]:
        return None
    names = sorted(owner["name"] for owner in run["owners"] if owner["metrics"])
    if len(names) == len(run["owners"]):
        return f"all {len(names)}"
    return ", ".join(names) if len(names) <= MAX_NAMES else f"{len(names)} of {len(run['owners'])}"


def _metric(run: DescribedRun, name: str) -> str | None:
    cell = number(run["metrics"].get(name))
    return f"{EARLIER}{cell}" if name in run.get("earlier_metrics", ()) else cell


def incomplete_note(run: DescribedRun) -> str:
    """Say who was missing from a run, and how to export the last model that all have trained."""
    note = f"run {run['row']} is incomplete: {run['missing']}"
    if (last_round := run["last_complete_round"]) is not None:  # None if no such model is kept
        command = f"gossipctl model export --last-complete FILE {run['row']}"
        note += f". The model of round {last_round}, when an owner had just stopped: {command}"
    return note


def best_in_words(best: RunBest) -> str:
    """Say which model the owners have chosen, by which score, and among how many."""
    text = f"round {best['round']}, with {best['metric']} {number(best['score'])}"
    text += f" on the records of {', '.join(best['owners'])}"
    return f"{text} (candidates: {best['candidates']})" if best["candidates"] else text


def owner_table(run: DescribedRun) -> str:
    """Format `gossipctl job runs RUN`: each owner's contribution, and the scores that it shares."""
    if not (owners := run.get("owners")):
        return f"run {run.get('row') or run['run']} has no record of its owners"
    names = result_names({name: None for owner in owners for name in owner["metrics"]})
    rows: list[list[Any]] = []
    for owner in owners:
        # The share of its time that the owner has spent in training steps.
        share = None if owner["steps_share"] is None else f"{100 * owner['steps_share']:.0f} %"
        scores = [number(owner["metrics"].get(name)) for name in names]
        rows.append([owner["name"], owner["rounds"], share, owner["records"] or None, *scores])
    if means := run["mean_metrics"]:
        rows.append(["mean", None, None, None, *(number(means.get(name)) for name in names)])
    notes = [f"final model: {run['model_sha256']}"]
    if code := _code_note(run):
        notes.append(printable(code))
    if best := run.get("best"):
        command = f"gossipctl model export --best FILE {run['row']}"
        notes.append(printable(f"best model: {best_in_words(best)}; {command}"))
    if run["missing"]:
        notes.append(printable(incomplete_note(run)))
    if not all(owner["metrics"] for owner in owners):
        notes.append("an owner shows its scores to all members with: gossipctl sites --show")
    titles = ["OWNER", "ROUNDS", "IN STEPS", "RECORDS", *names]
    return "\n\n".join([table(titles, rows), "\n".join(notes)])


def _all_metrics(runs: Sequence[DescribedRun]) -> list[str]:
    names: dict[str, None] = {}
    for run in runs:
        names |= dict.fromkeys(result_names(run["metrics"]))
    return list(names)


def _shown_metrics(runs: Sequence[DescribedRun]) -> list[str]:
    """Choose the metrics that get a column. The final model's scores go before a script's logs."""
    scores = {
        name
        for run in runs
        for owner in run.get("owners", ())
        if owner.get("is_me")
        for name in owner["metrics"]
    }
    by_rank = sorted(_all_metrics(runs), key=lambda name: (name not in scores, name != TRAIN_LOSS))
    shown = [name for name in _all_metrics(runs) if name in by_rank[:MAX_METRICS]]
    return sorted(shown, key=lambda name: name == TRAIN_LOSS)


def result_names(names: Iterable[str]) -> list[str]:
    """Select the metrics that describe the model, without a Trainer's speeds and PROGRESS."""
    return [name for name in main_metrics(names) if not _is_of_trainer(name)]


def _is_of_trainer(name: str) -> bool:
    is_speed = name.startswith("eval_") and name.endswith(SPEEDS)
    return is_speed or name.removeprefix("eval_") in PROGRESS


def main_metrics(names: Iterable[str]) -> list[str]:
    """Select the metrics to show. If gossipd has computed its standard set (METRICS), only
    MAIN_METRICS are kept of that set. A script's own metrics are all kept.
    """
    names = list(names)
    # These two metrics show that gossipd has computed the set; a script would hardly report both.
    if "log_loss" not in names or "calibration_error" not in names:
        return names
    return [name for name in names if name in MAIN_METRICS or name not in METRICS]


def _notes(runs: Sequence[DescribedRun]) -> list[str]:
    notes = []
    counts = [run["records"] for run in runs if run["records"]]
    if counts:
        span = f"{min(counts)}" if min(counts) == max(counts) else f"{min(counts)} to {max(counts)}"
        notes.append(f"evaluated on {span} held-out records of this peer; --json has all metrics")
    for warning in dict.fromkeys(warning for run in runs for warning in run["warnings"]):
        rows = ", ".join(str(run["row"]) for run in runs if warning in run["warnings"])
        notes.append(printable(f"{WARNING_SIGN} run {rows}: {warning}"))
    if any(run.get("best") for run in runs):
        notes.append(BEST_NOTE)
    if any(map(_with_other_code, runs)):
        notes.append(OTHER_CODE_NOTE)
    shown = set(_shown_metrics(runs))
    if any(shown.intersection(run.get("earlier_metrics", ())) for run in runs):
        notes.append(EARLIER_NOTE)
    if further := [name for name in _all_metrics(runs) if name not in shown]:
        notes.append(printable(f"--json also has: {', '.join(further)}"))
    incomplete = [run for run in runs if run.get("missing")]
    notes += [printable(incomplete_note(run)) for run in incomplete[-MAX_NOTES:]]
    if any(len(run.get("owners", ())) > 1 for run in runs):
        notes.append("owners: gossipctl job runs RUN")
    notes.append("curves: gossipctl metrics RUN RUN --plot FILE.png")
    notes.append("model:  gossipctl model export FILE RUN")
    if any(run.get("best") for run in runs):
        notes[-1] += " (the last one)"
        notes.append("best:   gossipctl model export --best FILE RUN")
    return notes
