"""`gossipd start` asks whether another member's job may train on the owner's data."""

import json
import os

import pytest

from cli.control.approval import code_for_screen
from cli.peer.approval import _watch_job
from daemon.advice.consent import code_to_read
from gossipd.client import Target
from learner.job.settings import Job
from learner.schema import as_table

RUN = "3-0123456789abcdef"


def event(state):
    params = {"seq": 1, "at": 0.0, "kind": "train.state", "data": {"state": state, "reason": ""}}
    return {"jsonrpc": "2.0", "method": "event", "params": params}


@pytest.fixture
def waiting(daemon, status, data_dir):
    """The control socket of a daemon whose job waits for its owner."""
    daemon.results = {
        "node.status": status,
        "job.show": {
            "run": RUN, "author": "a" * 52, "unapproved": "it would train on your data",
            "private_data": "folder:/scans", "job": json.loads(json.dumps(as_table(Job()))),
            "job_id": "", "data_change": None, "changes": None, "changed_keys": [],
        },
        "job.approve": {"run": RUN, "approved": True},
    }  # fmt: skip
    daemon.stream = [event("starting"), event("stopped")]
    return Target(data_dir / "control.sock")


def test_a_gap_in_the_events_does_not_hide_a_job_that_waits(daemon, waiting):
    gap = {"seq": 1, "at": 0.0, "kind": "gap", "data": {"lost": 1, "cause": "overflow"}}
    daemon.stream = [{"jsonrpc": "2.0", "method": "event", "params": gap}]
    _watch_job(waiting, True, False)
    assert daemon.calls[-1][0] == "job.approve"


def test_a_refused_approval_gives_the_daemons_reason(daemon, waiting, capsys):
    reason = "the withdrawal cannot be ended: disk full"
    daemon.errors["job.approve"] = {"code": -32000, "message": reason, "data": {"kind": "refused"}}
    _watch_job(waiting, approves=True, asks=False)
    assert reason in capsys.readouterr().out


@pytest.fixture
def typed(monkeypatch):
    """typed(text): what the owner types."""
    ends = []

    def write(text):
        reading, writing = os.pipe()
        ends.append(os.fdopen(reading))
        monkeypatch.setattr("sys.stdin", ends[-1])
        os.write(writing, text)
        os.close(writing)

    yield write
    for end in ends:
        end.close()


@pytest.mark.parametrize(
    ("answer", "approved"),
    [(b"y\n", {}), (b"later\n", {"later": True}), (b"\n", None), (b"", None)],
)
def test_a_terminal_asks_with_the_text_of_the_approval(
    daemon, waiting, typed, capsys, answer, approved
):
    typed(answer)
    _watch_job(waiting, approves=False, asks=True)
    shown = capsys.readouterr().out
    assert "folder:/scans" in shown
    assert "Train this job on your data? y: yes;" in shown
    calls = [params for method, params in daemon.calls if method == "job.approve"]
    assert calls == ([] if approved is None else [{"run": RUN, "data_digest": "", **approved}])
    assert ("not approved" in shown) == (approved is None)


def test_the_owner_reads_which_columns_are_used(daemon, waiting, typed, capsys):
    daemon.results["job.show"]["job"]["data"]["columns"] = {
        "outcome": {"kind": "category", "predict": True}, "patient": {"kind": "left out"},
        **{f"gene {number}": {"kind": "number"} for number in range(32)},
    }  # fmt: skip
    typed(b"d\n")
    _watch_job(waiting, approves=False, asks=True)
    shown = " ".join(capsys.readouterr().out.split())
    assert "predicts outcome from gene 0, gene 1," in shown
    assert "gene 29, and 2 more (gossipctl job show)" in shown
    assert "patient" not in shown


def test_the_flag_does_not_end_a_withdrawal(daemon, waiting, capsys):
    daemon.results["job.show"]["withdrawal"] = "withdrawn"
    _watch_job(waiting, approves=True, asks=True)
    assert "job.approve" not in dict(daemon.calls)
    assert "to take part after all" in capsys.readouterr().out


@pytest.mark.parametrize(("needs_owner", "digest"), [(True, None), (False, "abc")])
def test_the_flag_covers_changed_data_like_a_standing_approval(
    daemon, waiting, capsys, needs_owner, digest
):
    change = {"text": "Records differ.", "digest": "abc", "needs_owner": needs_owner}
    daemon.results["job.show"]["data_change"] = change
    _watch_job(waiting, approves=True, asks=False)
    assert dict(daemon.calls).get("job.approve", {}).get("data_digest") == digest
    assert "Records differ." in capsys.readouterr().out


def test_a_change_that_still_waits_after_an_approval_is_shown(daemon, waiting, typed, capsys):
    daemon.results["job.show"]["data_change"] = {"text": "Records differ.", "digest": "abc"}
    typed(b"y\n")
    _watch_job(waiting, approves=False, asks=True)
    assert capsys.readouterr().out.count("ATTENTION: Records differ.") == 2


def test_a_script_approves_the_first_job_only(daemon, waiting, capsys):
    daemon.stream = [event("stopped"), event("stopped")]
    _watch_job(waiting, approves=True, asks=False)
    assert [method for method, _ in daemon.calls].count("job.approve") == 1
    assert "y: yes" not in capsys.readouterr().out


CODE = {"file": "net.py", "text": "a = 1\nb = 3\n", "hash": "f" * 64, "before": "a = 1\nb = 2\n",
        "not_prevented": [], "reads": []}  # fmt: skip


def test_an_owner_reads_the_code_of_a_job_and_what_has_changed(daemon, waiting, typed, capsys):
    daemon.results["job.show"]["code"] = CODE
    typed(b"y\n")
    _watch_job(waiting, approves=False, asks=True)
    shown = capsys.readouterr().out
    assert "net.py, 2 lines, 2 lines changed" in shown
    assert "    a = 1\n  - b = 2\n  + b = 3\n" in shown
    assert "cannot read your other files or use the network" in shown
    assert dict(daemon.calls)["job.approve"] == {"run": RUN, "data_digest": "", "code": "f" * 64}


@pytest.mark.parametrize(
    ("told", "said", "unsaid"),
    [
        ({"reads": ["/data/\x1b[2J"]}, "  /data/\\x1b[2J\nIt cannot read your other", "earlier"),
        ({"reads": [], "not_prevented": ["the network"]}, "keep it from the network", "It cannot"),
        ({"reads": [], "not_prevented": ["your files"]}, "all that you can", "It can read"),
    ],
)
def test_the_approval_promises_only_what_the_daemon_enforces(told, said, unsaid):
    shown = code_to_read(CODE | told)
    assert said in shown
    assert unsaid not in shown


def test_nobody_approves_code_without_reading_it(daemon, waiting, capsys):
    daemon.results["job.show"]["code"] = CODE
    _watch_job(waiting, approves=True, asks=False)
    assert "job.approve" not in [method for method, _ in daemon.calls]
    assert "gossipctl job approve" in capsys.readouterr().out


def test_the_flag_approves_nothing_after_a_restore(daemon, waiting, capsys):
    daemon.results["job.show"]["restored"] = True
    _watch_job(waiting, True, False)
    assert "after a restore, --approve does not approve" in capsys.readouterr().out
    assert "job.approve" not in [method for method, _ in daemon.calls]


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        ({"approved_run": "2-fedcba9876543210"}, "only a data directory's first approval"),
        ({"weakening": "the job x drops differential privacy"}, "drops differential privacy"),
    ],
)
def test_the_flag_counts_once_and_gives_no_more_away(daemon, waiting, capsys, answer, reason):
    daemon.results["job.show"] |= answer
    _watch_job(waiting, approves=True, asks=False)
    assert reason in capsys.readouterr().out
    assert "job.approve" not in [method for method, _ in daemon.calls]


def test_on_a_terminal_each_part_of_a_changed_line_has_its_sign_and_colour(monkeypatch):
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    monkeypatch.setenv("COLUMNS", "16")
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.delenv("NO_COLOR", raising=False)
    rows = code_for_screen("net.py:\n- old\n+ 0123456789\x1b\n  0123456789+ x").split("\n  ")
    assert rows == [
        "net.py:",
        "\x1b[31m- old\x1b[0m",
        "\x1b[32m+ 0123456789\x1b[0m",
        "\x1b[32m+ … \\x1b\x1b[0m",
        "  0123456789",
        "  … + x",
    ]
