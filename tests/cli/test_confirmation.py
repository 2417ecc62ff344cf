"""A flag confirms only what an earlier command has shown, whatever changes in between."""

import copy
import json
import os
import re
import time

import pytest

from cli.peer import approval as in_daemons_terminal
from gossipd.client import REFUSED, USAGE, Target
from learner.job.reading import job_from_table
from learner.schema import as_table

RUN = "1-0123456789abcdef"
NEXT_RUN = "2-fedcba9876543210"
JOB = json.loads(json.dumps(as_table(job_from_table({"name": "ward"}, source=""))))
CODE = {"file": "net.py", "text": "pass", "hash": "c" * 64, "before": None}
CODE |= {"not_prevented": [], "reads": []}
COPIES = {"copies": ["ward.csv"], "stays": [], "job_id": "", "fingerprint": "f0"}


def sums_among(letters):
    members = [{"peer": k * 52, "name": k, "self": k == "a", "counts": False} for k in letters]
    return {"smallest": 3, "members": members, "sentences": [], "whom": "", "question": "These."}


ANSWERS = {
    "job.show": {
        "run": RUN,
        "version": 1,
        "digest": RUN[2:],
        "author": "b" * 52,
        "refused": "",
        "unapproved": "it would train on your data",
        "private_data": "folder:/scans",
        "data_change": None,
        "changes": None,
        "changed_keys": [],
        "job_id": "",
        "approved_run": "",
        "job": JOB,
        "sums": sums_among("abcd"),
    },
    "job.approve": {"run": RUN, "approved": True},
    "data.figures": {
        "run": RUN,
        "job_id": "",
        "figures": {"age": [50, 9]},
        "in_job": {"age": [60, 10]},
    },
    "data.share": {},
    "data.scales": {
        "run": RUN,
        "job_id": "",
        "fingerprint": "f0",
        "owners": ["a"],
        "changed": {"age": {"job": [60, 10], "agreed": [50, 9]}},
    },
    "data.agree": {},
    "job.copies": COPIES,
    "job.withdraw": COPIES
    | {"name": "ward", "withdrawal": "withdrawn", "is_sent": True, "deleted": []},
}
DATA_CHANGE = {"records": 1, "text": "One record differs.", "digest": "d1", "needs_owner": True}
# A command, its flag, and what changes in the daemon's answers.
CHANGES = {
    "version": ("job approve", "--yes", {"run": NEXT_RUN}),
    "member": ("job approve", "--yes", {"sums": sums_among("abcde")}),
    "records": ("job approve", "--yes", {"data_change": DATA_CHANGE}),
    "source": ("job approve", "--yes", {"private_data": "folder:/letters"}),
    "withdrawal": ("job approve", "--yes", {"withdrawal": "declined"}),
    "job of figures": ("data share", "--yes", {"run": NEXT_RUN}),
    "figures": ("data share", "--yes", {"figures": {"age": [40, 9]}}),
    "scale": ("data agree", "--yes", {"changed": {"age": {"job": [60, 10], "agreed": [1, 1]}}}),
    "copies": ("job withdraw", "--delete", {"fingerprint": "of two copies"}),
}


class Owner:
    """Types commands, while the test changes what the daemon answers."""

    def __init__(self, daemon, ctl, data_dir):
        self.daemon = daemon
        self._ctl = ctl
        self._data_dir = data_dir

    def types(self, line):
        code, out, err = self._ctl("--data-dir", self._data_dir, *line.split())
        return code, out + err

    def suggestion(self, command):
        """Look at something, and return the flags that confirm it."""
        _, text = self.types(command)
        return re.search(r"--(yes|delete|code \w+) --shown [^;\n]*", text)[0]

    def change(self, changes):
        for answer in self.daemon.results.values():
            answer |= changes

    def confirmed(self):
        return [
            params
            for method, params in self.daemon.calls
            if method in ("job.approve", "data.share", "data.agree") or params.get("delete")
        ]


@pytest.fixture
def owner(daemon, ctl, data_dir, environment, tmp_path):
    environment.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    daemon.results = copy.deepcopy(ANSWERS)
    return Owner(daemon, ctl, data_dir)


@pytest.mark.parametrize("is_named", [True, False])
@pytest.mark.parametrize(("command", "flag", "changes"), CHANGES.values(), ids=CHANGES)
def test_a_change_in_between_needs_another_look(owner, command, flag, changes, is_named):
    suggested = owner.suggestion(command)
    owner.change(changes)
    for _ in range(2):
        code, text = owner.types(f"{command} {suggested if is_named else flag}")
        assert (code, owner.confirmed()) == (REFUSED, [])
        assert f"look again: gossipctl {command}\n" in text

    renewed = owner.suggestion(command)
    assert owner.types(f"{command} {suggested}")[0] == REFUSED
    assert owner.confirmed() == []
    owner.types(f"{command} {renewed if is_named else flag}")
    assert len(owner.confirmed()) == 1


@pytest.mark.parametrize(("command", "flag", "changes"), CHANGES.values(), ids=CHANGES)
def test_a_bare_flag_works_unattended_also_after_a_confirmation(owner, command, flag, changes):
    assert owner.types(f"{command} {flag}")[0] == 0
    assert owner.types(f"{command} {owner.suggestion(command)}")[0] == 0
    owner.change(changes)
    owner.types(f"{command} {flag}")
    assert len(owner.confirmed()) == 3


def test_the_same_code_does_not_approve_other_settings(owner):
    owner.change({"code": CODE})
    suggested = owner.suggestion("job approve")
    owner.change({"run": NEXT_RUN})
    assert owner.types("job code")[0] == 0
    for flags in (suggested, f"--code {CODE['hash']}"):
        assert owner.types(f"job approve {flags}")[0] == REFUSED
    assert owner.confirmed() == []


def test_the_suggested_command_names_the_members_that_were_shown(owner):
    suggested = owner.suggestion("job approve --members b,d")
    assert owner.types(f"job approve {suggested}")[0] == 0
    assert owner.confirmed()[0]["members"] == ["a" * 52, "b" * 52, "d" * 52]


@pytest.mark.parametrize(
    ("look", "approval", "expected"),
    [
        ("job show", "job approve --yes", REFUSED),
        ("--json job show", "job approve --yes", 0),
        ("job approve", "--job ward job approve --yes", REFUSED),
        ("--job ward job approve", "job approve --yes", REFUSED),
    ],
)
def test_which_looks_count(owner, look, approval, expected):
    owner.types(look)
    owner.change({"run": NEXT_RUN})
    assert owner.types(approval)[0] == expected


def test_a_look_at_one_job_does_not_hold_up_another(owner):
    owner.types("--job ward job approve")
    owner.change({"job_id": "22", "run": NEXT_RUN, "job": JOB | {"name": "letters"}})
    assert owner.types("--job letters job approve --yes")[0] == 0


@pytest.mark.parametrize("approved_run", ["", RUN])
def test_a_look_counts_also_if_the_job_does_not_wait(owner, approved_run):
    owner.change({"unapproved": "", "sums": None, "approved_run": approved_run})
    owner.types("job show")
    owner.change({"run": NEXT_RUN, "unapproved": "it would train on your data"})
    assert owner.types("job approve --yes")[0] == REFUSED


@pytest.mark.parametrize(("command", "flag", "changes"), CHANGES.values(), ids=CHANGES)
@pytest.mark.parametrize(("before", "after"), [("--job ward", ""), ("", "--job new")])
def test_another_name_does_not_undo_a_look(owner, command, flag, changes, before, after):
    owner.types(f"{before} {command}")
    owner.change(changes | {"job": JOB | {"name": "new"}, "name": "new"})
    assert owner.types(f"{after} {command} {flag}")[0] == REFUSED
    assert owner.confirmed() == []


def test_after_another_job_has_asked_a_bare_flag_must_name_its_job(owner):
    owner.change({"job_id": "22", "run": NEXT_RUN})
    owner.types("--job two job approve")
    owner.change({"job_id": "", "run": RUN})
    code, text = owner.types("job approve --yes")
    assert (code, owner.confirmed()) == (REFUSED, [])
    assert "another job" in text
    assert f"the job ward, run {RUN}" in owner.types("--job ward job approve --yes")[1]


def test_polling_a_job_that_does_not_wait_holds_up_no_other(owner):
    owner.change({"job_id": "22", "run": NEXT_RUN, "unapproved": "", "sums": None})
    owner.types("--job two job show")
    owner.change({"job_id": "", "run": RUN, "unapproved": "it would train on your data"})
    assert owner.types("job approve --yes")[0] == 0


@pytest.mark.parametrize("looks_again", [True, False])
def test_a_loop_approves_each_version(owner, looks_again):
    owner.change({"unapproved": "", "sums": None})
    owner.types("job show")
    owner.types("job approve --yes")
    for version in (2, 3):
        owner.change({"run": f"{version}{RUN[1:]}", "unapproved": "it would train"})
        if looks_again:
            owner.types("job show")
        assert owner.types("job approve --yes")[0] == 0
    assert len(owner.confirmed()) == 2


@pytest.mark.parametrize(("approved_run", "expected"), [(RUN, 0), ("", REFUSED)])
def test_an_approval_elsewhere_ends_a_look_and_a_withdrawal_does_not(owner, approved_run, expected):
    owner.change({"approved_run": "0-earlier"})
    owner.types("job show")
    owner.change({"run": NEXT_RUN, "approved_run": approved_run})
    assert owner.types("job approve --yes")[0] == expected


def test_reading_the_code_is_a_look(owner):
    owner.change({"code": CODE})
    owner.types("job code")
    owner.change({"run": NEXT_RUN})
    assert owner.types(f"job approve --code {CODE['hash']}")[0] == REFUSED
    owner.types("job code")
    assert owner.types(f"job approve --code {CODE['hash']}")[0] == 0


@pytest.mark.parametrize("action", ["begin", "repeat"])
def test_a_founders_fingerprint_is_sent_only_if_it_is_given(owner, action):
    owner.daemon.errors[f"job.{action}"] = {"code": -32000, "message": "no", "data": {}}
    owner.types(f"job {action}")
    owner.types(f"job {action} --shown f1")
    assert [params.get("shown") for _, params in owner.daemon.calls] == [None, "f1"]


def test_the_question_in_the_daemons_terminal_counts_as_a_look(owner, data_dir, environment):
    environment.setattr(in_daemons_terminal, "_read_reply", lambda text: "n")
    in_daemons_terminal._ask(Target(data_dir / "control.sock"), ANSWERS["job.show"])
    owner.change({"run": NEXT_RUN})
    assert owner.types("job approve --yes")[0] == REFUSED


def test_a_look_binds_a_bare_flag_however_old_it_is(owner, tmp_path):
    owner.suggestion("job approve")
    owner.change({"run": NEXT_RUN})
    then = time.time() - 400 * 86400
    for note in (tmp_path / "cache/gossipd/shown").iterdir():
        os.utime(note, (then, then))
    assert (owner.types("job approve --yes")[0], owner.confirmed()) == (REFUSED, [])


@pytest.mark.parametrize("flag", ["--yes", f"--code {CODE['hash']}"])
def test_a_bare_flag_gives_more_away_only_after_a_look_at_the_whole(owner, flag):
    owner.change({"weakening": "the job ward raises ε from 1 to 8", "code": CODE})
    assert owner.types("job code")[0] == 0
    code, text = owner.types(f"job approve {flag}")
    assert (code, owner.confirmed()) == (REFUSED, [])
    assert "raises ε from 1 to 8; read it first: gossipctl job approve" in text
    assert "ATTENTION: The job ward raises ε from 1 to 8." in owner.types("job approve")[1]
    assert owner.types(f"job approve {flag}")[0] == 0


def test_a_fingerprint_names_a_version_that_gives_more_away(owner, tmp_path, environment):
    owner.change({"weakening": "the job ward drops differential privacy"})
    suggested = owner.suggestion("job approve")
    environment.setenv("XDG_CACHE_HOME", str(tmp_path / "another user"))
    assert owner.types("job approve --yes")[0] == REFUSED
    assert owner.types(f"job approve {suggested}")[0] == 0


def test_without_a_cache_the_owner_is_told_and_the_fingerprint_protects(owner, tmp_path):
    (tmp_path / "cache").write_text("a file")
    assert "cannot be noted" in owner.types("job approve")[1]
    suggested = owner.suggestion("job approve")
    owner.change({"run": NEXT_RUN})
    assert owner.types(f"job approve {suggested}")[0] == REFUSED
    assert owner.types("job approve --yes")[0] == 0


def test_an_empty_fingerprint_confirms_nothing(owner):
    assert (owner.types("job approve --yes --shown=")[0], owner.confirmed()) == (USAGE, [])


def test_a_refused_deletion_still_withdraws(owner):
    assert owner.types("job withdraw --delete --shown 0")[0] == REFUSED
    assert owner.daemon.calls[-1] == ("job.withdraw", {"delete": False})


@pytest.mark.parametrize("line", ["data agree --yes", "job withdraw --delete"])
def test_a_daemon_gets_its_fingerprint_back(owner, line):
    owner.types(line)
    owner.change({"fingerprint": "f1"})
    owner.types(line)
    assert [params.get("shown") for params in owner.confirmed()] == ["f0", "f1"]
