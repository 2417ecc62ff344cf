"""The example of one slow peer."""

from pathlib import Path

import pytest
import torch

from examples.asynchronous import compare, live
from learner.job.reading import job_from_table, job_from_toml
from learner.job.settings import Model
from learner.model import networks as models

EXAMPLE = Path(__file__).parents[2] / "examples" / "asynchronous"


@pytest.fixture
def small():
    table = {
        "model": {"name": "linear"},
        "partition": {"parts": 8},
        "training": {"rounds": 20, "local_steps": 1, "evaluate_every": 10},
    }
    return job_from_table(table, source="test")


def test_the_jobs_are_jobs():
    jobs = [
        job_from_toml((EXAMPLE / f"{name}.toml").read_text(), source=name)
        for name in ("job", "live")
    ]
    assert [job.partition.parts for job in jobs] == [8, 4]


def test_live_changes_the_jobs_mode():
    assert (EXAMPLE / "live.toml").read_text().count('mode = "async"') == 1


def test_in_sync_a_round_takes_as_long_as_the_slowest_peer(small):
    assert {at: len(seen) for at, seen in compare.sync(small).items()} == {10: 8, 20: 8}


def test_the_other_ways_get_the_same_time(small):
    assert {at: len(seen) for at, seen in compare.asynchronous(small).items()} == {10: 8, 20: 8}
    assert {at: len(seen) for at, seen in compare.without_it(small).items()} == {10: 7, 20: 7}


def test_a_slowed_model_is_the_built_in_one_with_pauses_in_training(monkeypatch):
    monkeypatch.syspath_prepend(str(EXAMPLE))
    monkeypatch.setenv("STEP_S", "0.25")
    slept = []
    monkeypatch.setattr("time.sleep", slept.append)
    slowed = models.build(Model("slowed:make", {"hidden": 64}), (1, 8, 8), 10, seed=1)
    plain = models.build(Model("mlp", {"hidden": [64]}), (1, 8, 8), 10, seed=1)
    assert slept == []  # it was tried out in evaluation mode
    x = torch.rand(3, 1, 8, 8)
    assert torch.equal(slowed(x), plain(x))
    assert slept == [0.25]


def test_the_report_of_real_daemons_counts_rounds_until_each_time():
    rows = [{"at": 100.0 + t, "round_s": 1.0, "accuracy_after": t / 10} for t in range(1, 10)]
    text = live.report({"slow": rows[3::4], "quick": rows}, [2.0, 8.0])
    assert [line.split() for line in text.splitlines()] == [
        ["PEER", "ROUNDS", "AT", "2", "S", "AT", "8", "S"],
        ["slow", "2", "–", "80.0", "%"],
        ["quick", "8", "20.0", "%", "80.0", "%"],
        ["mean", "–", "–", "80.0", "%"],
    ]
