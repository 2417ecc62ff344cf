"""`gossipctl compare`: what joining has brought to this site."""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from cli.control.command import Arguments, Commands, present
from cli.control.study import study
from cli.results.models import say_if_unfinished
from cli.tables import duration, number, percent, table
from cli.transfers import export_model, gather_models
from gossipd.client import MAX_TIMEOUT_S, REFUSED, ControlError, Target, call

MODELS = {
    "alone": "a model trained on your data alone",
    "together": "the joint model",
    "at home": "the joint model, trained a little more on your data (at home)",
}
NO_FIGURES = (
    "the script's `evaluate` has returned neither an accuracy nor a loss, {}; give it to attach"
    " (docs/scripts.md)"
)
EARLIER = (
    "The joint model is that of an earlier round, which is better on your records than the last"
    " one ({}). To take it home: gossipctl model export --best FILE"
)
LOOKED_AT = 10_000  # rounds
PRIORITY, STDERR = "19", 2  # the learner goes first; only the answer is printed


def add_commands(commands: Commands) -> None:
    """Declare the commands of this module."""
    command = commands.add(
        "compare", "compare the joint model with one trained on this peer's data alone", _compare,
        "gossipctl compare", "gossipctl compare --limit 3600", "gossipctl compare train.py",
    )  # fmt: skip
    command.add_argument(
        "--limit", type=float, default=600, metavar="SECONDS",
        help="train the other models for this time at most (default: 600)",
    )  # fmt: skip
    command.add_argument(
        "script", nargs=argparse.REMAINDER,
        help="if the job trains a script: this script with its arguments, to be run alone",
    )  # fmt: skip


def _compare(target: Target, arguments: Arguments) -> None:
    def ask() -> dict[str, Any]:
        script = arguments.script
        answer = _script(target, script) if script else _models(target, arguments.limit)
        _keep(target, answer)
        return answer

    present(ask, comparison, arguments, doing="training at low priority")
    say_if_unfinished(target, arguments)


def _keep(target: Target, answer: dict[str, Any]) -> None:
    """Let the daemon keep the figures for the report and the table of sites; older ones cannot.
    Raises ControlError."""
    means = {name.replace(" ", "_"): figure for name, figure in answer["all"].items()}
    result = {name: answer[name] for name in ("figure", "records", "round")} | means
    try:
        call(target, "model.compared", {"result": result})
    except ControlError as error:
        kind = error.data.get("kind") if isinstance(error.data, dict) else None
        if kind != "method_not_found":
            raise


def _models(target: Target, limit_s: float) -> dict[str, Any]:
    """The figures of the three models. Raises ControlError."""
    patient = target._replace(timeout_s=MAX_TIMEOUT_S)
    with tempfile.TemporaryDirectory(prefix="gossipctl-") as folder:
        gather_models(patient, Path(folder), moments=1, neighbours=False)
        try:
            export_model(patient, Path(folder, "best.safetensors"), best=True)
        except ControlError as error:
            kind = error.data.get("kind") if isinstance(error.data, dict) else None
            if kind != "not_training":  # else nothing was evaluated yet
                raise
        done = study("learner.results.comparison", Path(folder), str(limit_s))
    if done.returncode != 0:
        raise ControlError(REFUSED, done.stderr.strip() or "the models could not be compared")
    answer: dict[str, Any] = json.loads(done.stdout)
    return answer


def _script(target: Target, script: list[str]) -> dict[str, Any]:
    """The figures of a training script that runs alone, beside the newest ones of the job. Raises
    ControlError."""
    began, together = time.monotonic(), _last_figures(target)
    command = [sys.executable, *script] if script[0].endswith(".py") else script
    with tempfile.TemporaryDirectory(prefix="gossipctl-") as folder:
        file = Path(folder) / "figures.json"
        alone = {**os.environ, "GOSSIPD_ALONE": "1", "GOSSIPD_FIGURES": str(file)}
        try:
            done = subprocess.run(["nice", "-n", PRIORITY, *command], env=alone, stdout=STDERR)
        except OSError as error:
            raise ControlError(REFUSED, f"{command[0]}: {error.strerror}") from None
        if done.returncode or not file.exists():
            raise ControlError(REFUSED, f"the script has ended with exit code {done.returncode}")
        found = json.loads(file.read_text())
    for figure in ("accuracy", "loss"):
        if figure in found and together[figure] is not None:
            values = {"alone": found[figure], "together": together[figure]}
            return {
                "figure": figure,
                "records": 0,
                "round": together["round"],
                "all": {name: {"mean": value, "error": None} for name, value in values.items()},
                "gains": {},
                "classes": [],
                "rounds": {},
                "seconds": time.monotonic() - began,
            }
    raise ControlError(REFUSED, NO_FIGURES.format("when it ran alone"))


def _last_figures(target: Target) -> dict[str, Any]:
    """What the last evaluation of the joint model has found. Raises ControlError."""
    for row in reversed(call(target, "metrics.get", {"limit": LOOKED_AT})["history"]):
        accuracy, loss = row["accuracy_after"], row["test_loss"]
        if accuracy is not None or loss is not None:
            return {"round": row["round"], "accuracy": accuracy, "loss": loss}
    raise ControlError(REFUSED, NO_FIGURES.format("in the network"))


def comparison(answer: dict[str, Any]) -> str:
    """`gossipctl compare`."""
    figure = answer["figure"]
    known = [name for name in MODELS if name in answer["all"]]
    rows = [(_figure(answer["all"][name], figure), MODELS[name]) for name in known]
    text = table((figure.upper(), "MODEL"), rows)
    text += f"\n\n{_verdict(answer)}"
    if last := answer.get("last"):
        text += f"\n{EARLIER.format(_figure(last, figure))}"
    for name, (done, wanted) in answer["rounds"].items():
        if done < wanted:
            text += f"\n{MODELS[name]} had time for {done} of {wanted} rounds; see --limit"
    if len(answer["classes"]) > 1:
        head = ("CLASS", "RECORDS", *(name.upper() for name in known))
        lines = [
            (row["class"], row["records"], *(percent(row[name]) for name in known))
            for row in answer["classes"]
        ]
        text += f"\n\n{table(head, lines)}"
    records = (
        f"{answer['records']} held-out records (±: 95 % interval), " if answer["records"] else ""
    )
    return f"{text}\n\n{records}{duration(answer['seconds'])}"


def _figure(found: dict[str, float | None] | None, figure: str) -> str | None:
    """A mean with half of its interval, if that is known."""
    if found is None or (mean := found["mean"]) is None:
        return None
    error = found["error"]
    if figure == "accuracy":
        return f"{100 * mean:.1f}" + (f" ± {100 * error:.1f} %" if error is not None else " %")
    return f"{number(mean)}" + (f" ± {number(error, 2)}" if error is not None else "")


def _verdict(answer: dict[str, Any]) -> str:
    """What the figures say about joining, record by record."""
    if "together" not in answer["all"]:
        return "Nobody has trained with you yet. Later, this shows what joining has brought."
    if not answer["gains"]:
        return "How sure this is, a script cannot say: run it again with another seed."
    is_accuracy, records = answer["figure"] == "accuracy", answer["records"]
    sign = 1 if is_accuracy else -1
    # Of equal ones the joint model, because it can be exported.
    joint = [name for name in MODELS if name in answer["gains"]]
    best = max(joint, key=lambda name: sign * answer["gains"][name]["mean"])
    gain = answer["gains"][best]
    better, error = sign * gain["mean"], gain["error"]
    by = f"{100 * abs(better):.1f} ± {100 * error:.1f} points" if is_accuracy else (
        f"{number(abs(better))} ± {number(error, 2)}"
    )  # fmt: skip
    if better > error:
        return f"Joining has paid: {MODELS[best]} is better than yours alone by {by}."
    if better < -error:
        return f"Joining has not paid yet: your model alone is better by {by}."
    if not better:
        return f"{records} records show no difference between {MODELS[best]} and yours alone."
    side = "better" if better > 0 else "worse"
    return (
        f"{records} records show no clear difference: {MODELS[best]} is {side} than yours alone by"
        f" {by}."
    )
