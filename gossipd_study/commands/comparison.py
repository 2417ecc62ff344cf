"""`gossipctl compare`: compare the joint model with models that this site trains by itself."""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import sys
import tempfile
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

from cli.control.command import Arguments, Commands, present
from cli.control.models import say_if_unfinished
from cli.transfers import write_errors
from daemon.job.life import State
from gossipd.client import MAX_TIMEOUT_S, REFUSED, ControlError, Target, call
from gossipd_study.commands.own_models import (
    LIMIT_S,
    copy_model,
    export_joint,
    gathered,
    had_partners,
    history_of,
    studied,
)
from gossipd_study.commands.sites import keep
from gossipd_study.commands.verdict import comparison

if TYPE_CHECKING:
    from gossipd.api.comparison import ModelComparison
    from gossipd.api.metrics import StoredRound

NO_FIGURES = (
    "the script's `evaluate` has returned neither an accuracy nor a loss, {}; give it to attach"
    " (gossipd manual scripts)"
)
NOT_LOADED = (
    "There are no intervals and no verdict, because the joint model could not be put into the"
    " script. It needs one process, the model that it had in the network, and averaged buffers."
)
NICE = 19  # the learner goes first
STDERR = 2  # only the answer is printed
FILES = {"at home": "at-home.safetensors", "alone": "alone.safetensors"}


def add_commands(commands: Commands) -> None:
    """Declare the commands of this module."""
    command = commands.add(
        "compare", "compare the joint model with one trained on this peer's data alone", _compare,
        "gossipctl compare", "gossipctl compare --limit 3600 --export models",
        "gossipctl compare train.py",
    )  # fmt: skip
    command.add_argument(
        "--limit", type=float, default=LIMIT_S, metavar="SECONDS",
        help=f"train the other models for this time at most (default: {LIMIT_S})",
    )  # fmt: skip
    command.add_argument(
        "--export",
        type=Path,
        metavar="FOLDER",
        help=f"write the models that it trains into this folder: {' and '.join(FILES.values())}",
    )
    command.add_argument(
        "script", nargs=argparse.REMAINDER,
        help="if the job trains a script: this script with its arguments, to be run alone",
    )  # fmt: skip


def _compare(target: Target, arguments: Arguments) -> None:
    if arguments.script and arguments.export:
        raise ControlError(REFUSED, "a script saves the model that it trains alone itself")

    def ask() -> ModelComparison:
        if arguments.script:
            answer = _script(target, arguments.script)
        else:
            answer = _models(target, arguments.limit, arguments.export)
        keep(target, answer)
        return answer

    present(ask, comparison, arguments, doing="training at low priority")
    say_if_unfinished(target, arguments)


def joint_figures(target: Target) -> ModelComparison:
    """Compare the last and the best model with the constant answer, without training.

    Raises ControlError, also for the job of a training script."""
    with gathered(target) as folder:
        return studied(folder, train=[])


def _models(target: Target, limit_s: float, into: Path | None) -> ModelComparison:
    """Compare the models of a built-in job. Raises ControlError."""
    if into is not None:
        with write_errors(into):  # before the training
            into.mkdir(parents=True, exist_ok=True)
    with gathered(target) as folder:
        answer = studied(folder, seconds=limit_s, export=into is not None)
        for name, file in FILES.items():
            if into is not None and name in answer["models"]:
                copy_model(folder / f"{name}.safetensors", into / file)
    return answer


def _script(target: Target, script: list[str]) -> ModelComparison:
    """Run a script alone, and compare its model with the joint one. Raises ControlError."""
    began = time.monotonic()
    history = history_of(target)
    together = _last_figures(history)
    train = call(target, "train.status")
    command = [sys.executable, *script] if script[0].endswith(".py") else script
    with tempfile.TemporaryDirectory(prefix="gossipctl-") as name:
        folder = Path(name)
        file = Path(name, "figures.json")
        export_joint(target._replace(timeout_s=MAX_TIMEOUT_S), folder, ("last", "best"))
        alone = {**os.environ, "GOSSIPD_ALONE": "1", "GOSSIPD_FIGURES": str(file)}
        try:
            exit_code = _run_with_low_priority(command, alone)
        except OSError as error:
            raise ControlError(REFUSED, f"{command[0]}: {error.strerror}") from None
        if exit_code or not file.exists():
            raise ControlError(REFUSED, f"the script has ended with exit code {exit_code}")
        if (folder / "last.json").exists():
            figures = {"accuracy": train["accuracy_after"], "loss": train["test_loss"]}
            # Before the end, the model has moved on since its last evaluation.
            is_evaluated = train["state"] in (State.FINISHED, State.FINISHED_ALONE)
            about = {
                "job": json.dumps(call(target, "job.show")["job"]),
                "round": train["round"] + train["earlier_rounds"],
                "partners": had_partners(history),
                "expected": figures if is_evaluated else {},
            }
            (folder / "about.json").write_text(json.dumps(about), encoding="utf-8")
            return studied(folder, is_script=True) | {"seconds": time.monotonic() - began}
        scores = json.loads(file.read_text(encoding="utf-8"))
        has_outputs = (folder / "alone.json").exists()
    for figure in ("accuracy", "loss"):
        if figure in scores and together[figure] is not None:
            values = {"alone": scores[figure], "together": together[figure]}
            return {
                "figure": figure,
                "records": 0,
                "round": together["round"],
                "all": {name: {"mean": value, "error": None} for name, value in values.items()},
                "gains": {},
                "classes": [],
                "rounds": {},
                "partners": had_partners(history),
                "notes": [NOT_LOADED] if has_outputs else [],
                "seconds": time.monotonic() - began,
            }
    raise ControlError(
        REFUSED, NOT_LOADED if has_outputs else NO_FIGURES.format("when it ran alone")
    )


def _run_with_low_priority(command: list[str], variables: dict[str, str]) -> int:
    """Run a script to its end, and return its exit code. Raises OSError."""
    from gossipd.system import processes  # imported here: few commands need it

    with processes.start(command, env=variables, stdout=STDERR) as process:
        try:
            with contextlib.suppress(OSError):  # it may have ended already
                processes.lower_priority(process.pid, NICE)
            return process.wait()
        finally:
            process.kill()


def _last_figures(history: list[StoredRound]) -> dict[str, Any]:
    """What the last evaluation of the joint model has found. Raises ControlError."""
    for row in reversed(history):
        accuracy = row["accuracy_after"]
        loss = row["test_loss"]
        if accuracy is not None or loss is not None:
            return {"round": row["round"], "accuracy": accuracy, "loss": loss}
    raise ControlError(REFUSED, NO_FIGURES.format("in the network"))
