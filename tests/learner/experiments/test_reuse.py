"""Which stored runs `gossipd lab run` uses again."""

import json
import sqlite3
from contextlib import closing
from dataclasses import replace

import pytest

from learner.experiments.commands.unattended import Options, run_experiment
from learner.experiments.store.identity import Keys
from learner.experiments.store.results import Results
from learner.experiments.store.reuse import CORRECTED, OWN_STATISTICS, find_stored
from learner.lab.experiment import load, specs

EXPERIMENT = """
snapshots = 1
conditions.slow = [1]
[job]
algorithm = { name = "dpsgd", contraction = 0.5 }
model.name = "linear"
data = { source = "two-moons", options = { samples = 60 } }
training = { rounds = 1, local_steps = 1 }
partition.parts = 2
"""


@pytest.fixture(autouse=True)
def version(monkeypatch):
    """An editable installation may still have the number of a release."""
    monkeypatch.setattr(
        "learner.experiments.store.results.code_version", lambda: "gossipd 9, torch 2"
    )


@pytest.fixture
def file(tmp_path):
    path = tmp_path / "experiment.toml"
    path.write_text(EXPERIMENT)
    return path


@pytest.fixture
def results(file, tmp_path):
    """A store with the experiment's run."""
    run_experiment(file, Options(tmp_path, is_quiet=True))
    return Results(tmp_path)


def change(results, **columns):
    with closing(sqlite3.connect(results.folder / "results.sqlite")) as database, database:
        for name, value in columns.items():
            database.execute(f"UPDATE runs SET {name} = ?", (value,))


def as_before(results, column, *path):
    """Make the run one of a release that did not know a setting. Returns its key."""
    (run,) = results.runs()
    table = getattr(run.written, column)
    del (table[path[0]] if path[1:] else table)[path[-1]]
    key = Keys(1).of(run.spec, run.written)
    models = results.folder / "models"
    (models / f"{run.key}.safetensors").rename(models / f"{key}.safetensors")
    change(results, key=key, **{column: json.dumps(table)})
    assert key != run.key
    return key


@pytest.mark.parametrize(
    "setting",
    [
        ("job", "optimizer", "decay"),
        ("job", "robust"),
        ("conditions", "miss"),
        ("federation", "threshold"),
        ("liars", "peers"),
    ],
)
def test_a_setting_that_came_later_does_not_make_a_run_another_one(results, file, setting):
    key = as_before(results, *setting)
    (before,) = results.runs()
    run_experiment(file, Options(results.folder, is_quiet=True))
    assert (results.runs(), before.key) == ([before], key)
    assert len(results.snapshots(before)) == 1


def test_another_value_of_that_setting_does(results, file):
    as_before(results, "conditions", "miss")
    (spec,) = specs(load(file))
    other = replace(spec, conditions=replace(spec.conditions, miss=0.5))
    assert find_stored(results, [other], Keys(1)) == ([None], {})


def test_a_repeated_run_takes_the_place_of_the_earlier_one(results, file):
    key = as_before(results, "conditions", "miss")
    run_experiment(file, Options(results.folder, again=True, is_quiet=True))
    (run,) = results.runs()
    assert run.key != key
    assert [path.stem for path in (results.folder / "models").iterdir()] == [run.key]


def test_a_run_without_a_key_gets_one_if_it_had_as_many_threads(results, file):
    change(results, key=None, code=None)
    todo = [replace(spec, data_dir="/data") for spec in specs(load(file))]
    assert find_stored(results, todo, Keys(2)) == ([None], {})
    (key,), _ = find_stored(results, todo, Keys(1))
    assert results.outcome(key).models_sent == 1
    assert find_stored(results, todo, Keys(1)) == ([key], {})


def test_a_result_that_was_corrected_since_is_computed_again_and_says_why(results, file, capsys):
    change(results, code="gossipd 0.1.0, torch 2")
    for said in (f"stored runs that are computed again: 1, because {CORRECTED}\n", ""):
        run_experiment(file, Options(results.folder, is_quiet=True))
        assert capsys.readouterr().err == said


def test_an_earlier_run_with_batch_norm_is_computed_again_and_stays(file, tmp_path, monkeypatch):
    model = "tests.learner.lab.test_batch_norm:normalized"
    text = EXPERIMENT.replace("linear", model).replace("rounds = 1", "rounds = 24")
    unequal = 'partition.kind = "dirichlet"\npartition.alpha = 0.1\n'
    file.write_text(text.replace("conditions.slow = [1]", "") + unequal)
    with monkeypatch.context() as earlier:
        earlier.setattr("learner.training.assembly.batch_norms", lambda *_: [])
        run_experiment(file, Options(tmp_path, is_quiet=True))
    results = Results(tmp_path)
    change(results, code="gossipd 0.9.0, torch 2")
    todo = specs(load(file))
    assert find_stored(results, todo, Keys(1)) == ([None], {OWN_STATISTICS: 1})
    run_experiment(file, Options(tmp_path, is_quiet=True))
    assert [run.revision for run in results.runs()] == ["1", "1 with joint BatchNorm"]
    assert find_stored(results, todo, Keys(1))[0] == [results.runs()[1].key]
