"""The script that founds a run says how long it trains."""

import json
import re
import tomllib

import pytest

from gossipd.client import ControlError, Target
from gossipd.script.protocol import Refused
from gossipd.script.runs import run_length
from learner.job.reading import job_from_table
from learner.schema import as_table

ME, OTHER = "me", "other"


class Daemon:
    """Answers as a daemon does."""

    def __init__(self, *, author=ME, round=0, others=(), run="2-this", refuses=False, **training):
        table = {"model": {"name": "script"}, "training": training}
        job = json.loads(json.dumps(as_table(job_from_table(table, source="test"))))
        self.answers = {
            "job.show": {
                "job": job,
                "author": author,
                "author_name": author,
                "run": "2-this",
                "chosen_keys": [],
                "fallback": "",
                "written_length": {key: training.get(key) for key in ("rounds", "local_steps")},
            },
            "train.status": {
                "round": round,
                "neighbour_states": {str(at): {"round": at, "run": run} for at in others},
            },
            "node.info": {"peer": ME, "version": "0.9.0"},
        }
        self.refuses, self.submitted = refuses, None
        self.submissions = []
        self.has_rounds = bool(round or (any(others) and run == "2-this"))

    def call(self, target, method, params=None):
        if method != "job.submit":
            return self.answers[method]
        if self.refuses:
            raise ControlError(1, "this peer's role does not permit it")
        self.submissions.append(params)
        if not self.has_rounds:
            self.submitted = params["job"]["training"]
            self.answers["job.show"]["run"] += "+"
        return {"run": self.answers["job.show"]["run"]}

    def fitter(self, monkeypatch, *, steps=0, samples=False):
        monkeypatch.setattr(run_length, "call", self.call)
        return run_length.JobFitter(
            Target(None),
            steps=steps,
            has_samples=True,
            passes_samples=samples,
        )

    def planned(self, monkeypatch, steps):
        self.fitter(monkeypatch, steps=steps).fit_current("no optimizer")
        return self.submitted and (self.submitted["rounds"], self.submitted["local_steps"])


@pytest.mark.parametrize(
    ("steps", "rounds_and_local_steps"), [(600, (60, 10)), (605, (60, 10)), (7, (1, 7))]
)
def test_the_leader_s_script_decides(monkeypatch, capsys, steps, rounds_and_local_steps):
    assert Daemon(min_peers=2).planned(monkeypatch, steps) == rounds_and_local_steps
    rounds, local_steps = rounds_and_local_steps
    assert re.search(f"{rounds} rounds? of {local_steps} steps", capsys.readouterr().err)


def test_neighbours_may_still_be_in_the_run_before(monkeypatch):
    assert Daemon(others=(0, 30), run="1-before").planned(monkeypatch, 600) == (60, 10)


@pytest.mark.parametrize(
    "daemon",
    [
        Daemon(author=OTHER),
        Daemon(rounds=30),  # the job says it
        Daemon(round=3),
        Daemon(others=(0, 2)),
    ],
)
def test_nobody_else_does(monkeypatch, capsys, daemon):
    assert daemon.planned(monkeypatch, 600) is None
    assert daemon.has_rounds or not daemon.submissions
    assert not capsys.readouterr().err


def test_a_daemon_before_the_last_release_keeps_its_job(monkeypatch):
    daemon = Daemon()
    daemon.answers["node.info"]["version"] = "0.8.0"
    with pytest.raises(Refused, match=r"older than 0\.9\.0.*upgrade it"):
        daemon.planned(monkeypatch, 600)
    assert not daemon.submissions


def test_a_refusal_is_told(monkeypatch, capsys):
    Daemon(refuses=True).planned(monkeypatch, 600)
    assert "the run keeps the length of its job: this peer's role" in capsys.readouterr().err


def test_a_script_describes_itself_once_for_each_run_that_names_no_algorithm(monkeypatch):
    daemon = Daemon()
    fitter = daemon.fitter(monkeypatch)
    fitter.fit_current("no optimizer")
    assert not daemon.submissions
    for run in ("3-next", "4-last"):
        daemon.answers["job.show"] |= {"run": run, "chosen_keys": ["name", "weighting"]}
        fitter.fit_current("no optimizer")
        fitter.fit_current("no optimizer")
    facts = [(params["uncorrected"], params["has_samples"]) for params in daemon.submissions]
    assert facts == [("no optimizer", True)] * 2


def test_each_script_reads_once_why_the_job_has_not_the_default(monkeypatch, capsys):
    daemon = Daemon(author=OTHER)
    daemon.answers["job.show"]["fallback"] = "this job uses dpsgd"
    fitter = daemon.fitter(monkeypatch)
    fitter.explain()
    fitter.explain()
    assert capsys.readouterr().err == "gossipd: this job uses dpsgd\n"


@pytest.mark.parametrize(("chosen_keys", "named"), [([], {"name": "dpsgd"}), (["name"], {})])
def test_ignored_samples_come_with_the_line_to_write(monkeypatch, capsys, chosen_keys, named):
    daemon = Daemon()
    daemon.answers["job.show"]["chosen_keys"] = chosen_keys
    daemon.fitter(monkeypatch, samples=True).explain()
    line = re.search(r"algorithm = \{.*\}", capsys.readouterr().err)[0]
    assert tomllib.loads(line) == {"algorithm": {**named, "weighting": "samples"}}
    daemon.answers["job.show"]["job"]["algorithm"]["weighting"] = "samples"
    daemon.fitter(monkeypatch, samples=True).explain()
    assert not capsys.readouterr().err
