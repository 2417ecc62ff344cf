"""What gossipctl and `gossipd start` show and send for a job with secure aggregation."""

import json

import pytest

from cli.control.privacy import privacy
from cli.control.status import status as status_text
from cli.peer.approval import _watch_job, _watch_members
from daemon.advice.secure_sums import promises
from gossipd.client import USAGE, Target
from learner.job.reading import job_from_table
from learner.schema import as_table

RUN = "3-0123456789abcdef"
JOB = job_from_table({"privacy": {"secure_aggregation": True}}, source="")
NAMES = {"a": "ann", "b": "bob\x1b[2J", "c": "cem", "d": "dora"}
SUMS = {
    "smallest": 3,
    "members": [
        {"peer": k * 52, "name": name, "self": k == "a", "counts": k in "ac"}
        for k, name in NAMES.items()
    ],
    "sentences": promises(JOB, {}, "ann"),
    "whom": "Only the members at your approval or submission count: you, cem.",
    "question": "These members will count: you, bob\x1b[2J, cem, dora.",
    "last_group": ["ann", "cem", "dora"],
    "counting": 3,
    "slow": ["dora"],
    "discarded": 2,
    "last_failure": "cem was lost",
}
ALL = [letter * 52 for letter in NAMES]


def has_sentences(text):
    return " ".join(SUMS["sentences"]) in " ".join(text.split())


@pytest.fixture
def waiting(daemon, status):
    daemon.results = {
        "node.status": status,
        "train.status": {"round": 0},
        "job.show": {
            "run": RUN,
            "version": 1,
            "weakening": "",
            "author": "b" * 52,
            "unapproved": "it would train on your data",
            "private_data": "folder:/scans",
            "job": json.loads(json.dumps(as_table(JOB))),
            "sums": SUMS,
            "job_id": "",
            "data_change": None,
            "changes": None,
            "changed_keys": [],
        },
        "job.approve": {"run": RUN, "approved": True},
    }
    return daemon


def approvals(daemon):
    return [params for method, params in daemon.calls if method == "job.approve"]


@pytest.mark.parametrize("unapproved", ["it would train on your data", ""])
def test_the_approval_shows_the_members_and_names_only_these(waiting, ctl, data_dir, unapproved):
    waiting.results["job.show"]["unapproved"] = unapproved
    code, shown, _ = ctl("--data-dir", data_dir, "job", "approve", "--full")
    assert (code, approvals(waiting)) == (USAGE, [])
    assert has_sentences(shown)
    assert "These members will count: you, bob\\x1b[2J, cem, dora." in shown
    assert "neighbours" not in shown
    assert ctl("--data-dir", data_dir, "job", "approve", "--yes")[0] == 0
    assert approvals(waiting) == [{"run": RUN, "data_digest": "", "members": ALL}]


def test_the_owner_can_choose_the_members(waiting, ctl, data_dir):
    approve = "--data-dir", data_dir, "job", "approve", "--yes", "--members"
    assert "'eve' is not one of" in ctl(*approve, "cem,eve")[2]
    assert "the job needs 3" in ctl(*approve, "cem,cem")[2]
    assert ctl(*approve, "cem, dddddddd")[0] == 0
    assert approvals(waiting) == [{"run": RUN, "data_digest": "", "members": [ALL[0], *ALL[2:]]}]


def test_members_with_one_name_must_be_chosen_by_id(waiting, ctl, data_dir):
    members = [member | {"name": "pc"} for member in SUMS["members"]]
    waiting.results["job.show"]["sums"] = SUMS | {"members": members}
    code, _, error = ctl("--data-dir", data_dir, "job", "approve", "--yes", "--members", "pc")
    assert code == 2
    assert all(peer[:8] in error for peer in ALL)
    assert approvals(waiting) == []


def test_start_with_approve_claims_no_members_as_seen_and_adds_none_later(waiting, data_dir):
    target = Target(data_dir / "control.sock")
    params = {"seq": 1, "at": 0.0, "kind": "train.state", "data": {"state": "stopped"}}
    waiting.stream = [{"jsonrpc": "2.0", "method": "event", "params": params}]
    _watch_job(target, approves=True, asks=False)
    waiting.results["job.show"]["unapproved"] = ""
    _watch_members(target, approves=True, asks=False)
    assert approvals(waiting) == [{"run": RUN, "unseen": True, "data_digest": ""}] * 2
    waiting.results["train.status"]["round"] = 1
    _watch_members(target, approves=True, asks=False)
    waiting.results["train.status"]["round"] = 0  # as after a restart
    waiting.results["job.show"]["sums"] = SUMS | {"smallest": 2}
    _watch_members(target, approves=True, asks=False)
    assert len(approvals(waiting)) == 2


def test_status_and_privacy_have_the_same_sentences(status):
    shown = status_text(status | {"sums": SUMS})
    assert has_sentences(shown)
    assert "slow lines dora lost rounds 2; the last one: cem was lost" in " ".join(shown.split())
    answer = {
        "run": RUN,
        "sums": SUMS,
        "meter": None,
        "job": {"mechanism": "none"},
        "owner": {"epsilon": 0.0},
        "restored": False,
        "taken": [],
        "declared": 0.0,
    }
    assert has_sentences(privacy(answer))
    assert "neighbour" not in privacy(answer)
