"""Implements `gossipd lab line`: shows the loss on the line between two stored models."""

from __future__ import annotations

import argparse
import re
from pathlib import Path

from torch import Tensor

from learner.errors import LearnerError
from learner.experiments.commands import MODEL_HELP
from learner.experiments.commands.stored_runs import open_results
from learner.experiments.landscape import lines
from learner.experiments.landscape.script_evaluator import open_evaluator
from learner.experiments.report.curves import DOTS_PER_INCH, figure
from learner.experiments.report.words import aligned, number
from learner.experiments.store.results import Results, StoredRun

# A model's name: RUN[:PEER][@ROUND].
MODEL = re.compile(r"(?P<run>[^:@]+)(:(?P<peer>\d+))?(@(?P<round>\d+))?")


def line(arguments: argparse.Namespace) -> int:
    """Print the loss at points of the line, and its barriers."""
    results = open_results(arguments)
    (first, start), (second, end) = (_model(results, name) for name in arguments.models)
    with open_evaluator(second) as evaluator:
        second_layout = evaluator.layout
    with open_evaluator(first) as evaluator:
        if second_layout != evaluator.layout or len(start) != len(end):
            names = " and ".join(arguments.models)
            raise LearnerError("job", f"{names} are different networks: no line joins them")
        samples = evaluator.samples(arguments.on, arguments.samples)
        whole = lines.line(evaluator, start, end, samples)
        by_layer = lines.layer_lines(evaluator, start, end, samples)
    intervals = len(whole.losses) - 1
    print(aligned([
        ["part of the way, %", *(f"{100 * k / intervals:.0f}" for k in range(intervals + 1))],
        ["loss, nats", *map(number, whole.losses)],
    ]))  # fmt: skip
    print(
        f"barrier: {number(whole.barrier)} nats, on {evaluator.describe(samples)} ({arguments.on})"
    )
    for layer, layer_line in by_layer.items():
        print(f"barrier of layer {layer}: {number(layer_line.barrier)}")
    if arguments.png:
        _draw(arguments.png, " to ".join(arguments.models), {"all layers": whole, **by_layer})
        print(arguments.png)
    return 0


def _model(results: Results, name: str) -> tuple[StoredRun, Tensor]:
    """Return the run and the model, float32 [d], that `name` refers to (see MODEL_HELP)."""
    match = MODEL.fullmatch(name)
    if match is None:
        raise LearnerError("job", f"{name!r} names no model; write {MODEL_HELP}")
    run = results.find(match["run"])[-1]
    rounds = results.snapshot_rounds(run)
    round = int(match["round"] or rounds[-1])
    if round not in rounds:
        known = ", ".join(map(str, rounds))
        raise LearnerError("job", f"run {run.run} has no models of round {round}, but of {known}")
    snapshot = results.snapshot(run, round)
    if match["peer"] is None:
        return run, snapshot.mixed.mean(0)
    if int(match["peer"]) >= len(snapshot.local):
        message = f"run {run.run} has the peers 0 to {len(snapshot.local) - 1}, not {match['peer']}"
        raise LearnerError("job", message)
    return run, snapshot.local[int(match["peer"])]


def _draw(path: Path, title: str, by_name: dict[str, lines.Line]) -> None:
    drawn = figure(size=(6, 4))
    axes = drawn.subplots()
    for place, (name, curve) in enumerate(by_name.items()):
        fractions = [k / (len(curve.losses) - 1) for k in range(len(curve.losses))]
        axes.plot(fractions, curve.losses, label=name, color="black" if place == 0 else None,
                  linewidth=2 if place == 0 else 1)  # fmt: skip
    axes.set_xlabel("part of the way")
    axes.set_ylabel("loss, nats")
    axes.set_title(title, fontsize=9)
    axes.legend(fontsize=7, frameon=False)
    drawn.savefig(path, dpi=DOTS_PER_INCH)
