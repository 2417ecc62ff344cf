"""`gossipd lab` goes on with the store of each release, and computes only what it must."""

import json
import sqlite3
from contextlib import closing

import numpy as np
import pytest

from learner.experiments.__main__ import main
from learner.experiments.store import reuse
from learner.experiments.store.results import Results
from learner.experiments.store.revisions import told_apart
from learner.job.algorithms import REVISIONS
from tests.releases.answers import comparable
from tests.releases.programs import COMMITS, RELEASES, observe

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
SCRIPT = """
import torch, gossipd

model = torch.nn.Linear(1, 1)
optimizer = torch.optim.SGD(model.parameters(), 0.1)
peer = gossipd.attach(model, optimizer, steps=4, evaluate=lambda: {"loss": 1.0})
while not peer.finished:
    optimizer.zero_grad()
    model(torch.ones(1)).square().sum().backward()
    optimizer.step()
"""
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
            if reason == reuse.CORRECTED:
                earlier, later = told_apart(Results(store / "lab-results").runs(name))
                assert earlier.spec.label != later.spec.label, "a report does not pool them"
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


def check_computed_again(tmp_path, lab, commit, text):
    """A release's run is not pooled with today's, and is kept."""
    file = tmp_path / "revised.toml"
    file.write_text(f'name = "revised"\n{text}')
    observe("stores", commit, tmp_path, file)
    before = rows(tmp_path)[0]
    assert reuse.EARLIER_REVISION in lab(tmp_path, "run", file, "--json", "--workers", 1).err
    assert rows(tmp_path)[0][:-1] == before
    earlier, later = told_apart(Results(tmp_path / "lab-results").runs())
    assert earlier.spec.label.endswith("(revision unknown)")
    assert later.spec.label == f"scaffold revision {REVISIONS['scaffold']}"
    assert lab(tmp_path, "run", file, "--json").err == ""


@pytest.mark.parametrize("commit", [one.commit for one in RELEASES if 21 <= one.protocol <= 23])
def test_scaffold_of_a_release_without_revisions_is_computed_again(tmp_path, lab, commit):
    check_computed_again(tmp_path, lab, commit, f'{SYNC}algorithm = "scaffold"')


@pytest.mark.parametrize("commit", ["623938d7", "b7cd5bc0"])
def test_so_is_a_script_whose_stored_job_does_not_name_scaffold(tmp_path, lab, commit):
    (tmp_path / "train.py").write_text(SCRIPT)
    check_computed_again(tmp_path, lab, commit, 'script = "train.py"\njob.partition.parts = 2')
