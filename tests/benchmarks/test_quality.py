"""The verdicts of `benchmarks.quality`, and its file of results."""

from pathlib import Path

import pytest

from benchmarks.quality.__main__ import main
from benchmarks.quality.report import print_report
from benchmarks.quality.runs import Run, record
from benchmarks.quality.tasks import steps_of
from benchmarks.quality.worker import simulate


def results_of(task, **scores):
    return {
        Run(task, "constant", "whole", method, seed, 60): score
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


def test_the_default_must_keep_the_mean_accuracy_of_the_release():
    assert not print_report(results_of("cnn", fedavg=[80], default=[90], **{"0.7.0": [91]}))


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
