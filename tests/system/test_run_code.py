"""A run knows the code of its scripts, beside real daemons."""

import os
import subprocess
import sys

import pytest

from gossipd.script.runs.code import read_code
from gossipd.script.runs.config_values import SET
from tests.system.desk import LIMIT_S, by_owner

pytestmark = pytest.mark.posix
ALONE = {"min_peers": 1}
CONTROLLING_TERMINAL = "import os, sys; sys.stdin.isatty() and os.open(os.ttyname(0), os.O_RDWR)\n"


def test_an_edit_begins_a_new_run_and_a_stale_copy_is_named(desk):
    desk.give_script("bob")
    bob = desk.start("bob", "train.py")
    desk.submit()
    desk.run()
    first = desk.until_finished(1, "alice", "bob")
    assert by_owner(first, "has_leaders_code") == {"alice": True, "bob": True}
    assert "no step was taken" in desk.run()

    desk.edit("alice", "parts/loading.py", "file.read()", "file.readline()")
    assert "the script's code has changed since its last run" in desk.run()
    second = desk.until_finished(2, "alice", "bob")
    for run in (second, desk.runs("bob")[2]):
        assert by_owner(run, "has_leaders_code") == {"alice": True, "bob": False}
    assert by_owner(second, "code")["bob"] == by_owner(first, "code")["bob"]
    assert (second["repeat"], second["code"] == first["code"]) == (1, False)
    title, _, row = desk.ctl("alice", "job", "runs").splitlines()[:3]
    assert row[title.index("OTHER CODE") :].startswith("bob ")
    assert "the leader's code: alice; other code: bob" in desk.ctl("bob", "job", "runs", "2")

    # The first code finds its run again.
    desk.edit("alice", "parts/loading.py", "file.readline()", "file.read()")
    assert "gossipd run: run 1:" in desk.run()
    digest = read_code(desk.folder / "alice" / "train.py").digest
    for file in filter(os.path.isfile, bob.data_dir.rglob("*")):
        assert digest[:12].encode() not in file.read_bytes()


def test_an_edit_of_a_script_without_a_config_begins_a_new_run(desk):
    desk.edit("alice", "train.py", "gossipd.config(", "dict(")
    desk.submit(training=ALONE)
    desk.run()
    desk.edit("alice", "train.py", "lr=0.125", "lr=0.25")
    desk.run()
    assert [run["metrics"]["w"] for _, run in sorted(desk.runs().items())] == [5.0, 10.0]


def answer_at_terminal(desk, answer):
    """Start the leader's script in a terminal of its own, and answer its question."""
    desk.edit("alice", "train.py", "import gossipd\n", f"import gossipd\n{CONTROLLING_TERMINAL}")
    keyboard, terminal = os.openpty()
    with open(keyboard, "r+b", buffering=0) as keys, open(terminal, "rb") as screen:
        keys.write(f"{answer}\n".encode())
        subprocess.run(
            [sys.executable, "train.py", "--data", "data.txt"],
            env=os.environ | {"GOSSIPD_DATA_DIR": "d", SET: '{"fail_in": "3"}'},
            stdin=screen,
            stderr=screen,
            start_new_session=True,
            timeout=LIMIT_S,
            check=True,
        )
        assert b"go on with that run?" in keys.read(4096)


@pytest.mark.parametrize(("answer", "goes_on"), [(None, True), ("y", True), ("", False)])
def test_after_an_edit_the_leader_is_asked_whether_an_unfinished_run_goes_on(desk, answer, goes_on):
    desk.submit(training=ALONE)
    (desk.folder / "alice" / "fail").touch()
    desk.run("--set", "fail_in=3", code=1)
    desk.edit("alice", "train.py", 'os.path.exists("fail")', "False")
    if answer is None:
        assert "that run goes on with the new code" in desk.run("--set", "fail_in=3")
    else:
        answer_at_terminal(desk, answer)
    runs = desk.runs()
    if goes_on:
        assert [run["warnings"] for run in runs.values()] == [
            ["The script's code was edited during this run."]
        ]
    else:
        assert [runs[1]["state"], runs[2]["state"]] == ["replaced", "finished"]
    assert "no step was taken" in desk.run("--set", "fail_in=3")
