"""gossipctl with a daemon that still runs an earlier release: `answers` has what those say."""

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


@pytest.mark.parametrize("release", ["0410fba", "10f101a"])
@pytest.mark.study
def test_a_report_has_what_a_released_daemon_knows(ctl, daemon, data_dir, release):
    missing = {"code": -32601, "message": "no method", "data": {"kind": "method_not_found"}}
    daemon.results = json.loads((ANSWERS / f"{release}.json").read_text())
    daemon.errors = {"job.record": missing, "model.sites": missing}
    daemon.without = "points" if release == "0410fba" else ""
    code, shown, problems = ctl("--data-dir", data_dir, "report", "--markdown", "--output", "-")
    assert (code, problems) == (0, "")
    assert "## Settings that differ from the defaults" in shown
    assert "**Accuracy on held-out records**" in shown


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


def test_an_older_daemon_writes_the_model_itself(ctl, daemon, data_dir, tmp_path):
    file, answer = tmp_path / "m", daemon.answer
    daemon.results = {"model.export": {"path": str(file), "size_bytes": 3}}
    daemon.answer = lambda body: (file.write_text("new"), answer(body))[1]
    run = "3-0123456789abcdef"
    code, shown, _ = ctl("--data-dir", data_dir, "model", "export", "--best", file, run)
    assert (code, str(file) in shown) == (0, True)
    assert daemon.calls[0] == ("model.export", {"path": str(file), "best": True, "run": run})


@pytest.mark.parametrize("is_there", [False, True])
def test_a_model_that_an_older_daemon_wrote_elsewhere_is_no_success(
    ctl, daemon, data_dir, tmp_path, is_there
):
    file = tmp_path / "m"
    if is_there:
        file.write_bytes((2).to_bytes(8, "little") + b"{}")  # an earlier export
    daemon.results = {"model.export": {"path": str(file), "size_bytes": 3}}
    code, shown, problem = ctl("--data-dir", data_dir, "model", "export", file)
    assert (code, shown) == (1, "")
    assert "the file is not here: the running daemon is older" in problem
