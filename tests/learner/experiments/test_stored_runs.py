"""Experiments that go on where they were interrupted, and the commands for stored results."""

import contextlib
import csv
import math
import os
import random
import re
import shutil
import signal
import sqlite3
import subprocess
import sys
import time
from contextlib import closing

import pytest

from learner.experiments.__main__ import main
from learner.experiments.store.results import Results

EXPERIMENT = """
name = "small"
seeds = [1, 2]
kinds = ["gossip", "federated"]
landscapes = ["models"]
[job]
model = { name = "mlp", options = { hidden = [8] } }
partition = { kind = "dirichlet", parts = 3 }
training = { rounds = ROUNDS, local_steps = 5 }
"""


MEASURED = "measures = true\n" + EXPERIMENT  # takes seconds a run


@pytest.fixture
def file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    path = tmp_path / "small.toml"
    path.write_text(EXPERIMENT.replace("ROUNDS", "2"))
    return path


@pytest.fixture
def call(capsys):
    def run(*words):
        assert main([str(word) for word in words]) == 0
        return capsys.readouterr().out

    return run


def figures(folder):
    """All that does not depend on time."""
    results = Results(folder)
    found = {}
    for run in results.runs():
        outcome = results.outcome(run.key)
        surfaces = {
            name: results.points(number) for name, (number, _) in results.surfaces(run.run).items()
        }
        found[run.key] = (outcome.rounds, results.measures(run.run), surfaces)
    return repr(sorted(found.items()))


def test_nothing_is_computed_twice_unless_asked(file, call):
    file.write_text(EXPERIMENT.replace("ROUNDS", "2").replace("[1, 2]", "[1]"))
    first = call("run", file, "--workers", 1, "--quiet")
    ended = [run.ended for run in Results(file.parent / "lab-results").runs()]
    assert call("run", file, "--workers", 1, "--quiet") == first
    results = Results(file.parent / "lab-results")
    assert [run.ended for run in results.runs()] == ended
    call("run", file, "--workers", 1, "--quiet", "--again")
    assert min(run.ended for run in results.runs()) > max(ended)


def test_the_commands_for_stored_runs(file, call, tmp_path):
    file.write_text(MEASURED.replace("ROUNDS", "2").replace("[1, 2]", "[1]"))
    call("run", file, "--workers", 1, "--quiet")
    lines = call("list").splitlines()
    assert len(lines) == 3
    key = lines[1].split()[1]
    shown = call("show", key[:6])
    assert "run 1 of small: gossip" in shown
    assert "hessian_top" in shown
    compared = call("compare", 1, 2).splitlines()
    assert compared[1].split() == ["kind", "gossip", "federated"]
    for path in call("export", "csv").splitlines():
        with open(path, newline="") as table:
            assert len(list(csv.reader(table))) > 1
    assert "of 81 points evaluated" in call("landscape", 1, "random", "--size", 9)
    assert (tmp_path / "lab-results" / "landscape-1-random.png").exists()
    call("report", "small")
    page = (tmp_path / "report.html").read_text()
    assert "Loss barriers" in page
    assert not re.search(r"<script[^>]* src=|<link ", page)
    assert "gossipd lab run" in page
    assert call("delete", "small") == "deleted 2 runs\n"
    assert not list((tmp_path / "lab-results" / "models").iterdir())


def test_each_stored_round_can_be_measured(file, call, tmp_path):
    one = MEASURED.replace("ROUNDS", "2").replace("[1, 2]", "[1]").replace(', "federated"', "")
    file.write_text('snapshots = 2\nmeasured = "stored"\n' + one)
    call("run", file, "--workers", 1, "--quiet")
    measures = Results(tmp_path / "lab-results").measures(1)
    assert list(measures) == [1, 2]
    assert measures[1]["update_norm"] != measures[2]["update_norm"]
    assert "in round 1" in call("show", 1)
    call("report", "small")
    assert "Measures over the rounds" in (tmp_path / "report.html").read_text()


def test_a_measure_that_a_model_lacks_is_left_out_of_the_report(file, call, tmp_path):
    call("run", file, "--workers", 1, "--quiet")
    results = Results(tmp_path / "lab-results")
    for round in (1, 2):
        results.add_measures(1, round, {"path_norm": [math.nan] * 3, "accuracy": [0.1, 0.2, 0.3]})
    assert all(map(math.isnan, results.measures(1)[2]["path_norm"]))
    assert "path_norm" in call("show", 1)
    call("report", "small")
    assert "Measures over the rounds" in (tmp_path / "report.html").read_text()


def test_the_line_between_models_of_two_runs(file, call, tmp_path, capsys):
    file.write_text("snapshots = 2\n" + EXPERIMENT.replace("ROUNDS", "2"))
    call("run", file, "--workers", 1, "--quiet")
    shown = call("line", "1:0@1", "3:2", "--samples", 100, "--png", tmp_path / "line.png")
    assert re.search(r"^barrier: \S+ nats, on 100 samples \(held-out\)$", shown, re.M)
    assert "barrier of layer" in shown
    assert (tmp_path / "line.png").stat().st_size > 1000
    # The first point is the first model: its loss does not depend on the other end.
    losses = [call("line", "1:0@1", other).splitlines()[1].split()[2] for other in ("1", "2:1")]
    assert losses[0] == losses[1]
    for wrong, why in (("1:7", "the peers 0 to 2"), ("1@9", "but of 1, 2"), ("1:x", "RUN:PEER")):
        assert main(["line", wrong, "1"]) == 1
        assert why in capsys.readouterr().err


def test_a_run_of_another_version_hides_no_other_run(file, call, tmp_path, capsys):
    call("run", file, "--workers", 1, "--quiet")
    with (
        closing(sqlite3.connect(tmp_path / "lab-results" / "results.sqlite")) as database,
        database,
    ):
        database.execute("""UPDATE runs SET job = '{"unheard_of": 1}' WHERE run = 2""")
    assert main(["list"]) == 0
    seen = capsys.readouterr()
    assert len(seen.out.splitlines()) == 4
    assert "run 2 is not shown: gossipd" in seen.err


def test_unknown_runs_are_named_in_the_error(file, capsys, tmp_path):
    assert main(["list"]) == 1
    assert "there are no results in lab-results" in capsys.readouterr().err
    main(["run", str(file), "--workers", "1", "--quiet"])
    capsys.readouterr()
    assert main(["show", "nothing"]) == 1
    assert "there is no run 'nothing'" in capsys.readouterr().err


def test_a_queue_that_is_killed_five_times_gives_the_same_results(file, tmp_path):
    file.write_text(MEASURED.replace("ROUNDS", "60"))
    command = [sys.executable, "-m", "learner.experiments", "run", str(file), "--quiet", "--out"]
    whole = [*command, "whole", "--workers", "1"]
    subprocess.run(whole, check=True, timeout=120, capture_output=True)
    delays = random.Random(1)
    # Workers import for seconds. Without them, a short delay already falls into a run.
    for workers, delay_s in [*(("1", delays.uniform(0.5, 2.0)) for _ in range(4)), ("2", 6.0)]:
        started = subprocess.Popen(
            [*command, "killed", "--workers", workers],
            start_new_session=True,
            stdout=subprocess.DEVNULL,
        )
        time.sleep(delay_s)
        with contextlib.suppress(ProcessLookupError):  # on a fast machine, it may have finished
            os.kill(started.pid, signal.SIGKILL)
        started.wait()
    subprocess.run([*command, "killed"], check=True, timeout=120, capture_output=True)
    assert figures(tmp_path / "killed") == figures(tmp_path / "whole")


@pytest.mark.alone  # Ray's workers have a low priority: they would wait for every other test
def test_a_ray_cluster_gives_the_same_results(file, call, tmp_path):
    pytest.importorskip("ray")
    # A starting cluster asks the metadata services of clouds, so it gets a network of its own.
    offline = ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
    if not shutil.which("unshare") or subprocess.run([*offline, "true"]).returncode:
        pytest.skip("no network namespace can be made here")
    file.write_text(MEASURED.replace("ROUNDS", "2"))
    call("run", file, "--workers", 1, "--quiet", "--out", "here")
    done = subprocess.run(
        [
            *offline,
            sys.executable,
            "-m",
            "learner.experiments",
            "run",
            str(file),
            "--quiet",
            "--engine",
            "ray",
            "--out",
            "there",
        ],
        timeout=200,
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stderr[-2000:]
    assert figures(tmp_path / "there") == figures(tmp_path / "here")
