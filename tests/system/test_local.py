"""`gossipd local` with real daemons."""

import json
import subprocess
import sys

import pytest
from safetensors.numpy import load_file

JOB = """
name = "local test"
algorithm = "dpsgd"
[model]
name = "linear"
[partition]
kind = "contiguous"
parts = 3
[training]
rounds = 4
local_steps = 5
[gossip]
topology = "static"
edges = ["ann bob 0.3", "bob cem 0.3"]
"""


@pytest.mark.long
def test_a_job_runs_on_real_daemons_and_leaves_its_models(tmp_path):
    (tmp_path / "job.toml").write_text(JOB)
    command = [sys.executable, "-m", "cli.gossipd", "local", str(tmp_path / "job.toml")]
    done = subprocess.run(
        [*command, "--json", "--export", str(tmp_path / "out"), "--limit", "60"],
        capture_output=True,
        text=True,
        timeout=90,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    summary = json.loads(done.stdout)
    peers = {peer["name"]: peer for peer in summary["peers"]}
    assert list(peers) == ["ann", "bob", "cem"]
    assert [peers[name]["part"] for name in peers] == [1, 2, 3]
    assert peers["ann"]["weights"] == {"bob": 0.3}
    assert summary["mean_accuracy"] > 0.5
    assert summary["consensus_distance"] < 1e-5
    assert len({peer["accuracy"] for peer in summary["peers"]}) == 1
    for name, peer in peers.items():
        assert [row["round"] for row in peer["history"]] == [1, 2, 3, 4]
        assert load_file(tmp_path / "out" / f"{name}.safetensors")
