"""The verdicts of `benchmarks.quality`, and its file of results."""

from dataclasses import replace
from pathlib import Path

import pytest
import torch

from benchmarks.quality.__main__ import main
from benchmarks.quality.report import print_report
from benchmarks.quality.runs import EQUAL_TIME, EXCHANGES, NEVER_WAITING, Run, record
from benchmarks.quality.tasks import TASKS, Script, constant, steps_of
from benchmarks.quality.worker import job_of, simulate
from learner.job.sections.plan import PlanSettings


def results_of(task, exchange="whole", **scores):
    return {
        Run(task, "constant", exchange, method, seed, 60): score
        for method, of_seeds in scores.items()
        for seed, score in enumerate(of_seeds, 1)
    }


@pytest.mark.parametrize(
    ("task", "fedavg", "default", "holds"),
    [
        ("iid-sgd", [90, 90], [88, 89], True),
        ("iid-sgd", [88, 92], [87, 88], False),
        ("cnn", [90, 90], [87, 88], True),
        ("cnn", [90, 90], [99, None], False),
        ("cnn", [10, 90], [99, 10], True),
        ("gan", [1.0, 1.0], [1.1, 1.08], True),
        ("gan", [1.0, 1.0], [0.1, None], False),
    ],
)
def test_the_default_must_not_collapse_or_be_behind_with_iid_data(task, fedavg, default, holds):
    assert print_report(results_of(task, fedavg=fedavg, default=default)) == holds


@pytest.mark.parametrize(("error", "holds"), [(1.04, True), (1.06, False)])
def test_the_default_may_be_behind_in_four_cases(error, holds):
    results = results_of("gan", fedavg=[1.0], default=[error])
    for task in "cnn", "words", "dropout", "adagrad":
        results |= results_of(task, fedavg=[90], default=[87])
    assert print_report(results) == holds


@pytest.mark.parametrize(
    ("task", "fedavg", "default", "holds"),
    [
        ("disjoint", 78, 88, True),
        ("disjoint", 78, 82, False),
        ("heads", 0.6, 0.48, True),
        ("heads", 0.6, 0.58, False),
    ],
)
def test_the_default_must_keep_its_lead(task, fedavg, default, holds):
    scores = {"fedavg": fedavg, "default": default}
    runs = [Run(task, "falling", "whole", method, 1, steps_of(task)) for method in scores]
    assert print_report({run: scores[run.method] for run in runs}) == holds


@pytest.mark.parametrize(("error", "holds"), [(1.04, True), (1.06, False)])
def test_streaming_may_be_behind_the_waiting_plan_in_four_cases(error, holds):
    results = results_of("gpt", EQUAL_TIME, waiting=[1.0], streamed=[error])
    for task in "cnn", "words", "dropout", "resnet":
        results |= results_of(task, EQUAL_TIME, waiting=[90], streamed=[87])
    assert print_report(results) == holds


@pytest.mark.parametrize(
    ("task", "waiting", "streamed", "holds"),
    [
        ("cnn", [60, 60], [99, 31], True),
        ("cnn", [60, 60], [99, 29], False),
        ("gan", [1.0, 1.0], [0.1, None], False),
        ("gan", [1.0, None], [0.1, None], True),
    ],
)
def test_streaming_must_not_collapse(task, waiting, streamed, holds):
    assert print_report(results_of(task, EQUAL_TIME, waiting=waiting, streamed=streamed)) == holds


@pytest.mark.parametrize(("task", "exchange_steps"), [("cnn", 16), ("heads", 16), ("gpt", 24)])
def test_all_methods_get_the_same_time(task, exchange_steps):
    times = set()
    for method in EXCHANGES[EQUAL_TIME]:
        run = Run(task, "constant", EQUAL_TIME, method, 1, steps_of(task))
        waits = 1 if method in NEVER_WAITING else run.turns
        times.add(run.turns * run.turn_steps + waits * exchange_steps)
    (time,) = times
    assert 0 <= time - steps_of(task) < 3 * exchange_steps


def test_diloco_equals_an_outer_optimizer_at_a_server():
    run = Run("plain-sgd", "constant", EQUAL_TIME, "diloco", 1, 120)
    task = replace(TASKS[run.task], schedule=constant)
    records = task.load(Path(), task.owners, run.seed)
    server, *owners = (
        Script(task, records, owner, steps=run.steps, seed=run.seed)
        for owner in (0, *range(task.owners))
    )
    outer = torch.optim.SGD(server.weights, 0.7, momentum=0.9, nesterov=True)
    for _ in range(run.turns):
        outer.zero_grad(set_to_none=True)
        for owner in owners:
            owner.model.load_state_dict(server.model.state_dict())
            for _ in range(run.turn_steps):
                owner.step()
            # The gradient of this loss is the owner's share of the outer gradient.
            for joint, own in zip(server.weights, owner.weights, strict=True):
                distance = (joint - own.detach()).square().sum() / 2
                (owner.samples / len(records.y) * distance).backward()
        outer.step()
    assert simulate(run, Path()) == pytest.approx(server.score(), rel=1e-3)


def test_methods_without_their_exchange_are_refused(capsys):
    with pytest.raises(SystemExit):
        main(["--data", ".", "--methods", "streamed"])
    assert "do not go with these --exchanges" in capsys.readouterr().err


def test_finished_runs_are_not_repeated(tmp_path, capsys):
    file = tmp_path / "results.jsonl"
    for run, score in results_of("cnn", fedavg=[80], default=[90]).items():
        record(file, run, score)
    words = "--tasks cnn --rates constant --exchanges whole --seeds 1 --steps 60"
    words += " --methods fedavg default"
    assert main([*words.split(), "--data", str(tmp_path), "--results", str(file)]) == 0
    assert "| 80 | 90 |" in capsys.readouterr().out


@pytest.mark.parametrize("task", ["heads", "shifted"])
def test_the_default_does_not_harm_a_fragile_script(task):
    plain, corrected = (
        simulate(Run(task, "constant", "planned", method, 7, 450), Path())
        for method in ("fedavg", "default")
    )
    assert corrected < 1.25 * plain


def test_only_the_streamed_plan_has_fragments():
    waiting, streamed = (
        job_of(Run("cnn", "constant", EQUAL_TIME, method, 1, 420))
        for method in ("waiting", "streamed")
    )
    assert (waiting.plan, waiting.training.local_steps) == (PlanSettings(bits=3), 32)
    assert (streamed.plan, streamed.training.local_steps) == (PlanSettings(bits=3, fragments=8), 16)
