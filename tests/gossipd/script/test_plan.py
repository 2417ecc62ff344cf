"""The script that founds a run says how long it trains."""

import json

import pytest

from gossipd.client import ControlError, Target
from gossipd.script import plan
from learner.job.reading import job_from_table
from learner.schema import as_table

ME, OTHER = "me", "other"


class Daemon:
    """Answers as a daemon does."""

    def __init__(self, *, author=ME, round=0, others=(), run="", refuses=False, **training):
        in_run = {"run": run} if run else {}
        table = {"model": {"name": "script"}, "training": training}
        job = json.loads(json.dumps(as_table(job_from_table(table, source="test"))))
        self.answers = {
            "job.show": {"job": job, "author": author, "run": "2-this"},
            "train.status": {
                "round": round,
                "neighbour_states": {str(at): {"round": at, **in_run} for at in others},
            },
            "node.info": {"peer": ME},
        }
        self.refuses, self.submitted = refuses, None

    def call(self, target, method, params=None):
        if method != "job.submit":
            return self.answers[method]
        if self.refuses:
            raise ControlError(1, "this peer's role does not permit it")
        self.submitted = params["job"]["training"]

    def planned(self, monkeypatch, steps):
        monkeypatch.setattr(plan, "call", self.call)
        plan.plan_run(Target(None), steps)
        return self.submitted and (self.submitted["rounds"], self.submitted["local_steps"])


@pytest.mark.parametrize(
    ("steps", "rounds_and_local_steps"), [(600, (60, 10)), (605, (60, 10)), (7, (1, 7))]
)
def test_the_founder_s_script_decides(monkeypatch, capsys, steps, rounds_and_local_steps):
    assert Daemon(min_peers=2).planned(monkeypatch, steps) == rounds_and_local_steps
    rounds, local_steps = rounds_and_local_steps
    assert f"{rounds} rounds of {local_steps} steps" in capsys.readouterr().err


def test_neighbours_may_still_be_in_the_run_before(monkeypatch):
    assert Daemon(others=(0, 30), run="1-before").planned(monkeypatch, 600) == (60, 10)


@pytest.mark.parametrize(
    "daemon",
    [
        Daemon(author=OTHER),
        Daemon(rounds=30),  # the job says it
        Daemon(round=3),
        Daemon(others=(0, 2)),
        Daemon(others=(0, 2), run="2-this"),
    ],
)
def test_nobody_else_does(monkeypatch, daemon):
    assert daemon.planned(monkeypatch, 600) is None


def test_a_refusal_is_told(monkeypatch, capsys):
    Daemon(refuses=True).planned(monkeypatch, 600)
    assert "the run keeps the length of its job: this peer's role" in capsys.readouterr().err
