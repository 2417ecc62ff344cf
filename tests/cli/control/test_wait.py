"""`gossipctl wait`, in virtual time."""

import json

import pytest

from cli.control import waiting
from daemon.job.state.messages import STATES
from gossipd.client import UNREACHABLE, ControlError

GONE = None


class Timeline:
    """A clock, and a daemon whose status changes at given seconds."""

    def __init__(self, status, changes):
        self.now = 0.0
        self._status = status
        self._changes = changes

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        self.now += seconds
        assert self.now < 1000, "it waits for ever"

    def call(self, target, method):
        facts = self._changes[max(at for at in self._changes if at <= self.now)]
        if facts is GONE:
            raise ControlError(UNREACHABLE, "no daemon")
        if method == "job.results":
            return {"state": facts["answer"], "reason": "the study's reason"}
        train = {"state": "training", "reason": "", "round": 1, "rounds": 10}
        return self._status | facts | {"train": train | facts}


FAILED = {"state": "failed", "reason": "no file"}
FINISHED = {"state": "finished"}


@pytest.mark.parametrize(
    ("words", "changes", "exit_code", "seconds", "text"),
    [
        ("", {0: GONE, 5: {}}, 0, 5, ""),
        ("", {0: GONE}, 3, 30, "no daemon"),
        ("--timeout 2", {0: GONE}, 3, 2, "no daemon"),
        ("--round 5", {0: {}, 100: {"round": 7}}, 0, 100, "waiting for round 5 (now 1,"),
        ("--round 5 --timeout 8", {0: {}}, 5, 8, "after 8 s still waiting for round 5"),
        ("--round 11", {0: {}}, 1, 3, "the job has 10 rounds"),
        ("--round 5", {0: FINISHED}, 1, 3, "the run has ended"),
        ("--round 5", {0: {}, 5: GONE}, 3, 8, "no daemon"),
        ("--round 5", {0: {"state": "off"}}, 1, 3, "no learner"),
        ("--round 5", {0: {"withdrawal": "declined"}}, 1, 3, "takes no part"),
        ("--round 1 --members 4", {0: {}, 5: {"members": 4}}, 0, 5, ""),
        ("--members 4", {0: FAILED, 9: {"members": 5}}, 0, 9, ""),
        ("--members 4", {0: {"revoked": "lost"}}, 1, 3, "revoked (lost)"),
        ("--state finished", {0: FAILED}, 1, 3, "no file"),
        ("--state finished --timeout 1", {0: FAILED}, 1, 1, "no file"),
        ("--state finished", {0: FAILED, 1: {}, 9: FINISHED}, 0, 9, ""),
        ("--state finished", {0: {"state": "stopped"}, 60: FINISHED}, 0, 60, "now stopped"),
        ("--state finished", {0: {"state": "finished alone"}}, 1, 3, "finished alone"),
        ("--state finished --state failed", {0: FAILED}, 0, 0, ""),
        ("--state finished --keep-waiting", {0: FAILED, 9: GONE, 90: FINISHED}, 0, 90, ""),
        ("--answer", {0: {"job": None}, 9: {"answer": "done"}}, 0, 9, ""),
        ("--answer", {0: FINISHED | {"answer": "waiting"}, 9: {"answer": "done"}}, 0, 9, ""),
        ("--answer", {0: {"answer": "failed"}}, 1, 3, "the study's reason"),
        ("--answer", {0: FAILED | {"answer": "not yet"}}, 1, 3, "training has failed"),
        ("--state done", {}, 2, 0, "finished"),
        ("--round -1", {}, 2, 0, "whole number"),
    ],
)
def test_when_and_how_it_ends(ctl, monkeypatch, status, words, changes, exit_code, seconds, text):
    timeline = Timeline(status, changes)
    monkeypatch.setattr(waiting, "time", timeline)
    monkeypatch.setattr(waiting, "call", timeline.call)
    code, out, err = ctl("wait", *words.split())
    assert (code, out) == (exit_code, "")
    assert text in err
    assert timeline.now == pytest.approx(seconds, abs=2 * waiting.POLL_S)


def test_json_is_the_status_that_met_the_conditions(ctl, daemon, data_dir, status):
    daemon.results = {"node.status": status}
    _, out, _ = ctl("wait", "--members", 3, "--json", "--data-dir", data_dir)
    assert json.loads(out) == status


def test_it_knows_the_states_of_the_daemon():
    assert waiting.STATES == STATES
