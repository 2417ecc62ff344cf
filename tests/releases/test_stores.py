"""`gossipd lab` goes on with the store of each release, and computes only what it must."""

import json
import sqlite3
from contextlib import closing

import numpy as np
import pytest

from learner.experiments.__main__ import main
from learner.experiments.store import reuse
from learner.experiments.store.results import Results
from tests.releases.answers import comparable
from tests.releases.programs import COMMITS, observe

JOB = """
[job]
model.name = "linear"
partition = { parts = 3, kind = "dirichlet" }
training = { rounds = 3, local_steps = 2, mode = "MODE" }
"""
SYNC = JOB.replace("MODE", "sync")
EXPERIMENTS = {
    "grid": f"""
        seeds = [1, 2]
        kinds = ["gossip", "federated"]
        conditions.loss = 0.2
        grid.algorithm = ["dpsgd", "gt"]
        {SYNC}""",
    "liars": f"""
        liars = {{ attack = "SignFlipping", each = 1 }}
        grid."training.evaluate_every" = [1]
        {SYNC}robust.liars = 1""",
    "async": JOB.replace("MODE", "async"),
    "arrays": f'{SYNC}data.source = "npz:FOLDER/arrays.npz"',
    # Since 10f101a:
    "models": f"snapshots = 2\n{SYNC}",
    "measured": f'measures = true\nlandscapes = ["models"]\n{SYNC}',
    "refused by 0396abb": f"{SYNC}gossip.fragments = 2\nalgorithm.contraction = 0.5",
}
KNOWN = {
    **dict.fromkeys(COMMITS, tuple(EXPERIMENTS)),
    "0410fba": ("grid", "liars", "async", "arrays"),
    "0396abb": ("grid", "liars", "async", "arrays", "models"),
}
WITHOUT_METRICS = ("0410fba", "10f101a", "0396abb")
COMPUTED_AGAIN = {
    ("0410fba", "async"): reuse.CORRECTED,
    ("10f101a", "async"): reuse.CORRECTED,
    ("0410fba", "arrays"): reuse.UNKNOWN_DATA,
}


def save_arrays(folder, seed):
    x = np.random.default_rng(seed).normal(size=(90, 4)).astype("float32")
    np.savez(folder / "arrays.npz", x=x, y=x[:, :3].argmax(axis=1))


def rows(store):
    """All that is stored of runs, except the columns that a later release adds."""
    queries = ["run, job, ended FROM runs", "* FROM peers", "* FROM measures", "* FROM points"]
    with closing(sqlite3.connect(store / "lab-results" / "results.sqlite")) as database:
        tables = {name for (name,) in database.execute("SELECT name FROM sqlite_master")}
        return [
            database.execute(f"SELECT {query}").fetchall() if query.split()[-1] in tables else []
            for query in queries
        ]


@pytest.fixture
def lab(capsys, monkeypatch):
    """Today's `gossipd lab` in a folder: lab(store, *arguments) gives output and error output."""

    def run(store, *arguments):
        monkeypatch.chdir(store)
        assert main([*map(str, arguments)]) == 0
        return capsys.readouterr()

    return run


@pytest.fixture
def files(tmp_path):
    """The experiments' files, by name."""
    files = {name: tmp_path / f"{name}.toml" for name in EXPERIMENTS}
    for name, text in EXPERIMENTS.items():
        files[name].write_text(f'name = "{name}"\n{text.replace("FOLDER", str(tmp_path))}')
    save_arrays(tmp_path, seed=1)
    return files


def fill(store, commit, files):
    """Let a release run all experiments that it knows. Returns their tables, by file."""
    store.mkdir()
    arguments = [word for name in KNOWN[commit] for word in (store, files[name])]
    return observe("stores", commit, *arguments)


@pytest.mark.gate
@pytest.mark.parametrize("commit", COMMITS)
def test_the_store_of_a_release_goes_on(tmp_path, files, lab, commit):
    store = tmp_path / "store"
    tables = fill(store, commit, files)
    for name in KNOWN[commit]:
        before = rows(store)
        printed, errors = lab(store, "run", files[name], "--json", "--workers", 1)
        if reason := COMPUTED_AGAIN.get((commit, name)):
            assert reason in errors, name
            assert rows(store)[0][:-1] == before[0], "the earlier run stays"
        else:
            assert (errors, rows(store)) == ("", before), name
            answer = json.loads(printed)
            for line in answer["table"] if commit in WITHOUT_METRICS else ():
                assert not any([line.pop(key) for key in ("metrics", "main", "warning")])
            then, now = comparable(tables[str(files[name])], answer)
            assert then == now, name
    listed, errors = lab(store, "list")
    assert (len(listed.splitlines()), errors) == (1 + len(rows(store)[0]), "")
    assert "round 3: accuracy of each peer" in lab(store, "show", "1").out
    assert "algorithm.name" in lab(store, "compare", "1", "5").out

    if "models" in KNOWN[commit]:
        results = Results(store / "lab-results")
        assert [shot.round for shot in results.snapshots(*results.find("models"))] == [2, 3]
    if commit == "10f101a":
        save_arrays(tmp_path, seed=2)
        assert reuse.OTHER_DATA in lab(store, "run", files["arrays"], "--json").err


def test_a_store_of_0410fba_goes_on_after_0396abb_has_continued_it(tmp_path, files, lab):
    store = tmp_path / "store"
    fill(store, "0410fba", files)
    observe("stores", "0396abb", store, files["liars"])
    before = rows(store)
    assert len(before[0]) == 11, "0396abb gave the run a key, and did not compute it again"
    assert (lab(store, "run", files["liars"], "--json").err, rows(store)) == ("", before)
