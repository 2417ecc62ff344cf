"""`gossipd local` with real daemons."""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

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


def try_script(folder, *words):
    command = [sys.executable, "-P", "-m", "cli.gossipd", "local", "--peers", "2", *words]
    return subprocess.run(
        command, cwd=folder, capture_output=True, text=True, timeout=120, check=False
    )


def test_a_script_with_several_runs_needs_no_job_file(tmp_path):
    script = Path(__file__).with_name("folds_script.py")
    done = try_script(tmp_path, "--json", "--set", "lr=0.25", script, "all")
    assert done.returncode == 0, done.stderr
    lines = [json.loads(line) for line in (tmp_path / "all.jsonl").read_text().splitlines()]
    assert sorted(line["fold"] for line in lines) == [0, 0, 1, 1, 2, 2]
    assert {line["lr"] for line in lines} == {0.25}
    summary = json.loads(done.stdout)
    assert summary["rounds"] == 7  # of the last fold
    assert [row["round"] for row in summary["peers"][1]["history"]] == [*range(1, 8)]


def test_the_crash_of_any_peers_script_is_shown_with_its_traceback(tmp_path):
    (tmp_path / "train.py").write_text(
        "import os, time\ntime.sleep(100) if os.environ['GOSSIPD_DATA_PART'] == '1/2' else 1 / 0"
    )
    done = try_script(tmp_path, "train.py")
    assert done.returncode == 1
    assert "the script of peer1 has failed (exit code 1):\nTraceback" in done.stderr
    assert "ZeroDivisionError" in done.stderr
    shutil.rmtree(re.search(r"logs are in (.+)\)", done.stderr)[1])
