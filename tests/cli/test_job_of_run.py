"""What `gossipd run --job` gives to the daemon."""

import json
from pathlib import Path

import pytest

from cli.job_files import changes_in
from cli.peer.script_job import job_to_submit
from learner.job.reading import job_from_table
from learner.schema import SchemaError, as_table

SCRIPT = {"model": {"name": "script"}}
DIGITS = {"data": {"source": "digits"}}
FRAGMENTS = {"plan": {"fragments": 4}}  # needs plan.bits


class Daemon:
    """Answers job.show and node.status."""

    def __init__(self, table, role="founder"):
        job = None if table is None else as_table(job_from_table(table, source="test"))
        self.answer = {"job": json.loads(json.dumps(job)), "role": role}

    def call(self, method):
        return self.answer


@pytest.mark.parametrize(
    ("current", "changes", "submitted"),
    [
        (None, {"seed": 2}, SCRIPT | {"seed": 2}),
        (DIGITS, {"seed": 2}, SCRIPT | {"seed": 2}),
        (SCRIPT, SCRIPT | {"seed": 2}, {"model": {}, "seed": 2}),
        (SCRIPT, FRAGMENTS, FRAGMENTS | {"model": {}}),
        (SCRIPT, None, None),
        (DIGITS, DIGITS, None),
    ],
)
def test_a_file_is_submitted_with_only_its_own_keys(current, changes, submitted):
    assert job_to_submit(Daemon(current), changes, Path("job.toml")) == submitted


def test_only_the_founder_submits_the_default_job():
    assert job_to_submit(Daemon(None), None, None)["model"]["name"] == "script"
    assert job_to_submit(Daemon(None, "member"), None, None) is None


def test_keys_are_checked_at_once_and_their_combination_with_the_job(tmp_path):
    file = tmp_path / "job.toml"
    file.write_text("plan.fragmnets = 4")
    with pytest.raises(SchemaError, match="did you mean 'fragments'"):
        changes_in(file)
    file.write_text("plan.fragments = 4")
    assert changes_in(file) == FRAGMENTS
    with pytest.raises(SchemaError, match=r"job\.toml.*needs compression"):
        job_to_submit(Daemon(None), FRAGMENTS, file)
