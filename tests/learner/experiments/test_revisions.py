"""Results of different algorithms, or of different revisions of one, are never pooled."""

import csv
import re
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

import pytest

from learner.algorithms.revisions import revision_of
from learner.experiments.__main__ import main
from learner.experiments.store import reuse
from learner.experiments.store.results import Results
from learner.experiments.store.revisions import algorithm_of, told_apart
from learner.job.algorithms import REVISIONS, UNKNOWN_REVISION

EXPERIMENT = """
name = "drift"
seeds = {seeds}
kinds = {kinds}
[job]
algorithm = {algorithm}
model.name = "linear"
data = {{ source = "two-moons", options = {{ samples = 60 }} }}
training = {{ rounds = 2, local_steps = 1 }}
partition.parts = 2
"""
OWN = """
from learner.algorithms.averaging import DPSGD

class Mine(DPSGD):
    pass
"""


@pytest.fixture
def lab(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)

    def call(*arguments):
        assert main([*map(str, arguments)]) == 0
        return capsys.readouterr()

    return call


@pytest.fixture
def run(lab):
    """Runs the experiment, and returns the error output."""

    def call(algorithm, seeds=(1,), kinds=("gossip",)):
        text = EXPERIMENT.format(algorithm=repr(algorithm), seeds=[*seeds], kinds=[*kinds])
        Path("drift.toml").write_text(text)
        return lab("run", "drift.toml", "--workers", 1, "--quiet").err

    return call


@pytest.fixture
def write_module(tmp_path, monkeypatch):
    """Writes a user's module, which is then imported anew, as by a new process."""
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    names = set()

    def forget():
        for name in names:
            sys.modules.pop(name, None)

    def write(name, text):
        (tmp_path / f"{name}.py").write_text(text)
        names.add(name)
        forget()

    yield write
    forget()


def stored():
    return Results(Path("lab-results")).runs()


def as_stored_by(release, run):
    with closing(sqlite3.connect("lab-results/results.sqlite")) as database, database:
        query = "UPDATE runs SET algorithm = NULL, revision = NULL, code = ? WHERE run = ?"
        database.execute(query, (f"gossipd {release}, torch 2", run))


def labels():
    return [run.spec.label for run in told_apart(stored())]


def test_a_new_revision_is_computed_again_and_the_earlier_run_stays(run, monkeypatch):
    kinds = ("gossip", "local", "federated")
    assert run("dpsgd", kinds=kinds) == ""
    before = stored()
    monkeypatch.setitem(REVISIONS, "dpsgd", REVISIONS["dpsgd"] + 1)
    assert f"computed again: 2, because {reuse.OTHER_REVISION}" in run("dpsgd", kinds=kinds)
    assert stored()[:3] == before
    assert [run.revision for run in stored()[3:]] == [str(REVISIONS["dpsgd"])] * 2
    assert run("dpsgd", kinds=kinds) == ""
    assert len(stored()) == 5


def test_every_command_tells_two_revisions_apart(run, lab, monkeypatch):
    monkeypatch.setitem(REVISIONS, "scaffold", 7)
    run("scaffold", seeds=[1])
    monkeypatch.setitem(REVISIONS, "scaffold", 8)
    run("scaffold", seeds=[2])
    both = r"(?s)scaffold revision 7.*scaffold revision 8"
    for command in (["list"], ["show", 1, 2], ["compare", 1, 2]):
        assert re.search(both, lab(*command).out), command
    lab("export", "csv")
    with open("lab-results/runs.csv", newline="") as file:
        exported = [(row["algorithm"], row["revision"]) for row in csv.DictReader(file)]
    assert exported == [("scaffold", "7"), ("scaffold", "8")]
    lab("report")
    page = Path("report.html").read_text()
    for revision in (7, 8):
        assert re.search(rf"scaffold revision {revision}[^ ]{{1,60}}gossip", page), "a row"
        assert f'"value":"scaffold revision {revision}"' in page, "a curve"


def test_an_experiment_that_has_named_two_algorithms_is_told_apart(run):
    run("dpsgd", kinds=("gossip", "federated"))
    assert labels() == ["gossip", "federated"]
    run("gt", seeds=[2])
    first, second = (f"{name} revision {REVISIONS[name]}" for name in ("dpsgd", "gt"))
    assert labels() == [first, "federated", second]


def test_an_unknown_revision_is_the_first_if_there_has_been_no_other(run, monkeypatch):
    monkeypatch.setitem(REVISIONS, "dpsgd", 1)
    run("dpsgd")
    as_stored_by("0.6.0", run=1)
    assert run("dpsgd", seeds=[1, 2]) == ""
    assert labels() == ["gossip", "gossip"]
    monkeypatch.setitem(REVISIONS, "dpsgd", 2)
    assert f"1, because {reuse.EARLIER_REVISION}" in run("dpsgd")


def test_unknown_revisions_of_two_releases_are_told_apart(run):
    run("scaffold", seeds=[1, 2, 3])
    for number, release in enumerate(["0.6.0", "0.6.0", "0.7.0"], 1):
        as_stored_by(release, number)
    first, second, third = labels()
    assert first == second == "scaffold of gossipd 0.6.0 (revision unknown)" != third


def test_an_edit_of_a_users_class_is_a_new_revision(run, write_module):
    write_module("own_algorithm", OWN)
    assert run("own_algorithm:Mine") == ""
    write_module("own_algorithm", OWN)
    assert run("own_algorithm:Mine") == ""
    write_module("own_algorithm", OWN.replace("pass", "takes_over = False"))
    assert reuse.OTHER_REVISION in run("own_algorithm:Mine")
    assert len({algorithm_of(run) for run in stored()}) == 2


def test_a_derived_class_changes_with_each_of_its_bases(write_module, monkeypatch):
    write_module("own_algorithm", OWN)
    write_module("own_child", "from own_algorithm import Mine\nclass Child(Mine): pass")
    revisions = [revision_of("own_child:Child")]
    monkeypatch.setitem(REVISIONS, "gt", 9)
    assert revision_of("own_child:Child") == revisions[0]
    monkeypatch.setitem(REVISIONS, "dpsgd", 9)
    revisions.append(revision_of("own_child:Child"))
    write_module("own_algorithm", OWN.replace("pass", "takes_over = False"))
    revisions.append(revision_of("own_child:Child"))
    assert len(set(revisions)) == 3
    assert revisions[-1].endswith(" on dpsgd 9")


@pytest.mark.parametrize("name", ["no_such_module:Mine", "json:loads"])
def test_what_is_no_class_has_no_revision(name):
    assert revision_of(name) == UNKNOWN_REVISION


def test_the_manuals_query_and_the_export_keep_earlier_runs_apart(run, lab):
    manual = (Path(__file__).parents[3] / "docs/programming/laboratory.md").read_text()
    query = re.search(r"SELECT kind.*\n.*", manual)[0].replace("round = 30", "round = 2")
    run("scaffold", seeds=[1, 2])
    run("dpsgd", seeds=[3])
    for number, release in enumerate(["0.6.0", "0.7.0", "0.7.0"], 1):
        as_stored_by(release, number)
    lab("export", "csv")
    with open("lab-results/runs.csv", newline="") as file:
        exported = [(row["algorithm"], row["revision"]) for row in csv.DictReader(file)]
    assert exported == [
        ("scaffold", "unknown (gossipd 0.6.0)"),
        ("scaffold", "unknown (gossipd 0.7.0)"),
        ("dpsgd", str(REVISIONS["dpsgd"])),
    ]
    with closing(sqlite3.connect("lab-results/results.sqlite")) as database:
        assert [row[1] for row in database.execute(query)] == ["dpsgd", "scaffold", "scaffold"]
