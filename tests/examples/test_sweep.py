"""examples/sweep, with a founder and an unattended partner."""

import os
import runpy
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from cli.local.daemons import local_peer
from gossipd.system import shell

ROOT = Path(__file__).parents[2]
FOLDER = ROOT / "examples" / "sweep"
LIMIT_S = 300  # for each program that the sweep starts


def test_optuna_runs_two_trials_and_names_the_better_one(tmp_path, monkeypatch, capsys):
    pytest.importorskip("optuna")
    train = shell.join([sys.executable, str(FOLDER / "train.py"), "1"])
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    monkeypatch.setattr(sys, "argv", ["sweep.py", "2", "0"])
    monkeypatch.setattr(subprocess, "run", partial(subprocess.run, timeout=LIMIT_S))
    monkeypatch.chdir(tmp_path)
    with (
        local_peer("ann", tmp_path / "a") as ann,
        local_peer("bob", tmp_path / "b", ["--join", ann.ticket, "--train", train]),
    ):
        monkeypatch.setenv("GOSSIPD_DATA_DIR", str(ann.data_dir))
        runpy.run_path(str(FOLDER / "sweep.py"))  # in this process, so that its programs are forks
        runs = [run for run in ann.call("job.runs")["runs"] if run.get("row")]
    assert [run["state"] for run in runs] == ["finished", "finished"]
    assert runs[0]["config"] != runs[1]["config"]
    best = min(runs, key=lambda run: run["metrics"]["validation_loss"])
    output = capsys.readouterr().out
    assert f"'lr': {best['config']['lr']}" in output
    assert f"{best['metrics']['validation_loss']:.4f}" in output
