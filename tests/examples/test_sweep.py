"""examples/sweep, with a founder and an unattended partner."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from cli.local.daemons import local_peer
from gossipd.system import shell

ROOT = Path(__file__).parents[2]
FOLDER = ROOT / "examples" / "sweep"


@pytest.mark.long
def test_optuna_runs_two_trials_and_names_the_better_one(tmp_path):
    pytest.importorskip("optuna")
    train = shell.join([sys.executable, str(FOLDER / "train.py"), "1"])
    variables = {
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        "GOSSIPD_DATA_DIR": str(tmp_path / "a"),
    }
    with (
        local_peer("ann", tmp_path / "a") as ann,
        local_peer("bob", tmp_path / "b", ["--join", ann.ticket, "--train", train]),
    ):
        command = [sys.executable, FOLDER / "sweep.py", "2", "0"]
        output = subprocess.check_output(
            command, env=os.environ | variables, cwd=tmp_path, timeout=300
        )
        runs = [run for run in ann.call("job.runs")["runs"] if run.get("row")]
    assert [run["state"] for run in runs] == ["finished", "finished"]
    assert runs[0]["config"] != runs[1]["config"]
    best = min(runs, key=lambda run: run["metrics"]["validation_loss"])
    assert f"'lr': {best['config']['lr']}" in output.decode()
    assert f"{best['metrics']['validation_loss']:.4f}" in output.decode()
