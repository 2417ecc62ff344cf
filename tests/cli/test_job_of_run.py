"""`gossipd run --job` submits its file only if that is not the network's job already."""

import json

import pytest

from cli.peer.script_job import submit_job
from learner.job.reading import job_from_file, job_from_table
from learner.schema import as_table

BOTH = ["name", "weighting"]
WEIGHTED = {"name": "scaffold", "weighting": "samples"}
FLOWER = {"name": "dpsgd", "weighting": "samples"}


class Daemon:
    """Answers job.show, and keeps the [algorithm] of each submitted job."""

    def __init__(self, algorithm, chosen_keys):
        job = job_from_table({"model": {"name": "script"}, "algorithm": algorithm}, source="test")
        self.shown = {"job": json.loads(json.dumps(as_table(job))), "chosen_keys": chosen_keys}
        self.shown["written_length"] = None
        self.submitted = []

    def call(self, method, job=None):
        if method == "job.submit":
            self.submitted.append(job.get("algorithm"))
        return self.shown


@pytest.mark.parametrize(
    ("text", "current", "chosen_keys", "submitted"),
    [
        ("", WEIGHTED, BOTH, []),
        ("", "dpsgd", BOTH, []),
        ("", FLOWER, ["name"], []),
        ("algorithm = {weighting = 'equal'}", "qg-dsgdm", [], []),  # as 0.4.0 read that
        ("", "qg-dsgdm", [], [None]),
        ("seed = 2", WEIGHTED, BOTH, [None]),
        ("seed = 2", FLOWER, ["name"], [{"weighting": "samples"}]),
        ("algorithm = 'dpsgd'", WEIGHTED, BOTH, [{"name": "dpsgd"}]),
        ("algorithm = 'scaffold'", "scaffold", BOTH, [{"name": "scaffold"}]),
    ],
)
def test_what_a_file_leaves_open_is_no_change(tmp_path, text, current, chosen_keys, submitted):
    file = tmp_path / "job.toml"
    file.write_text(f"{text}\n[model]\nname = 'script'\n")
    daemon = Daemon(current, chosen_keys)
    submit_job(daemon, job_from_file(file))
    assert daemon.submitted == submitted


@pytest.mark.parametrize(
    ("text", "count"), [("", 0), ("plan.auto = false", 1), ("training.local_steps = 10", 0)]
)
def test_a_file_can_switch_off_the_default_plan(tmp_path, text, count):
    file = tmp_path / "job.toml"
    file.write_text(f"{text}\n[model]\nname = 'script'\n")
    daemon = Daemon(WEIGHTED, BOTH)
    daemon.shown["has_plan"] = True
    submit_job(daemon, job_from_file(file))
    assert len(daemon.submitted) == count
