"""gossipctl with a daemon that still runs an earlier release. `answers` is of the last one."""

import json
from pathlib import Path

import pytest

ANSWERS = Path(__file__).parent / "answers"
COMMANDS = (
    "status", "members", "members --addresses", "topology", "topology --dot", "train status",
    "job show", "metrics", "metrics --csv", "events", "invite", "model evaluate",
)  # fmt: skip


@pytest.mark.parametrize("release", sorted(file.stem for file in ANSWERS.iterdir()))
@pytest.mark.parametrize("command", COMMANDS)
def test_commands_show_the_answers_of_released_daemons(ctl, daemon, data_dir, release, command):
    daemon.results = json.loads((ANSWERS / f"{release}.json").read_text())
    code, shown, problems = ctl("--data-dir", data_dir, *command.split())
    assert code == 0
    assert shown
    assert "older" not in problems


def test_a_missing_key_says_that_the_daemon_is_older(ctl, daemon, data_dir):
    daemon.results = {"node.doctor": {}}
    code, _, problem = ctl("--data-dir", data_dir, "doctor")
    assert code == 1
    assert "older than this gossipctl, and its answer has no 'findings'; restart it" in problem


@pytest.mark.study
def test_a_missing_method_says_that_the_daemon_is_older(ctl, daemon, data_dir):
    error = {"code": -32601, "message": "no method", "data": {"kind": "method_not_found"}}
    daemon.errors = {"node.doctor": error}
    code, _, problem = ctl("--data-dir", data_dir, "doctor")
    assert code == 1
    assert "the running daemon is older than this gossipctl; restart it" in problem
    code, _, problem = ctl("--data-dir", data_dir, "rpc", "node.doctor")
    assert "older" not in problem  # the user may have mistyped it
