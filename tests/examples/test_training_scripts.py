"""The examples with training scripts of their own: a few rounds with real daemons."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from learner.job.reading import job_from_file
from tests.releases.script_corpus import shortened_copy

EXAMPLES = Path(__file__).parents[2] / "examples"


@pytest.mark.parametrize(
    "file", ["language_model/job.toml", "language_model/lora.toml", "segmentation/job.toml"]
)
def test_the_jobs_train_scripts_with_four_peers(file):
    job = job_from_file(EXAMPLES / file)
    assert job.trains_script
    assert (job.partition.parts, job.training.min_peers) == (4, 4)


@pytest.mark.parametrize(
    ("example", "figure"), [("language_model", "bits_per_byte"), ("segmentation", "dice")]
)
def test_the_scripts_train_together(example, figure, tmp_path):
    text = (EXAMPLES / example / "job.toml").read_text()
    short = tmp_path / "job.toml"
    short.write_text(re.sub(r"(rounds|local_steps|parts|min_peers) = \d+", r"\1 = 2", text))
    train = f"{sys.executable} {shortened_copy(EXAMPLES, tmp_path) / example / 'train.py'}"
    done = subprocess.run(
        [sys.executable, "-P", "-m", "cli.gossipd", "local", short, "--train", train, "--json"],
        capture_output=True, text=True, timeout=300, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    summary = json.loads(done.stdout)
    assert summary["finished"]
    assert summary["consensus_distance"] < 1e-5
    for peer in summary["peers"]:  # a round that the guard holds back has no loss
        assert {row["round"] for row in peer["history"] if row.get("loss")} == {1, 2}
    assert all(figure in peer["history"][-1]["reported"] for peer in summary["peers"])
