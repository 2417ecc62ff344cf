"""examples/shell: two daemons that only curl and jq control."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
from safetensors.numpy import load_file

from gossipd.client import Target
from gossipd.starting import is_running

SCRIPT = Path(__file__).parents[2] / "examples" / "shell" / "run.sh"

pytestmark = [
    pytest.mark.skipif(not all(map(shutil.which, ("curl", "jq"))), reason="needs curl and jq"),
]


def run_script(folder, **variables):
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    environment = {**os.environ, "PATH": path, "GOSSIPD_OVERLAY_MAP_PORT": "false", **variables}
    return subprocess.run(
        [SCRIPT, folder], env=environment, capture_output=True, text=True, timeout=1000
    )


def test_it_exports_one_trained_model_and_stops_its_daemons(tmp_path_factory):
    folder = tmp_path_factory.mktemp("s") / "demo"
    done = run_script(folder)
    assert (done.returncode, done.stderr) == (0, "")
    accuracies = re.findall(r"round 30, accuracy (\S+)", done.stdout)
    assert [float(accuracy) > 0.8 for accuracy in accuracies] == [True, True]
    np.testing.assert_equal(
        load_file(folder / "alice.safetensors"), load_file(folder / "bob.safetensors")
    )
    assert not any(is_running(Target(folder / name / "control.sock")) for name in ("alice", "bob"))


def test_it_says_why_a_daemon_does_not_start(tmp_path):
    done = run_script(tmp_path / "demo", GOSSIPD_NONSENSE="1")
    assert done.returncode == 1
    assert "GOSSIPD_NONSENSE" in done.stderr
