"""`gossipctl compare` with real daemons: it agrees with the status and the exported files."""

import json
import subprocess
import sys

import numpy
import pytest
from safetensors.numpy import load_file

import gossipd
from benchmarks.honesty.scenarios import TARGET, Scenario, save
from gossipd_study.drafts.drafted_job import draft_job
from learner.job.columns import OwnTable
from tests.system.waiting import wait_until


def ctl(peer, *words):
    command = [sys.executable, "-m", "cli.gossipctl", "--data-dir", peer.data_dir, "--json", *words]
    done = subprocess.run(command, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def test_each_figure_is_that_of_a_model_that_can_be_exported(network, tmp_path, monkeypatch):
    monkeypatch.setenv("GOSSIPD_LEARNER_APPROVE", "never")
    ward, random = Scenario("ward", rows=2, signal=2.0), numpy.random.default_rng(0)
    own, other = (save(ward.table(500, random), tmp_path / f"{n}.parquet") for n in "ab")
    job = network.job()
    text = draft_job(own, [TARGET], "", OwnTable(), 2)
    assert "passes = 30" in text
    job.write_text(text.replace("passes = 30", "rounds = 10\nlocal_steps = 2\nevaluate_every = 1"))
    north = network.start("north", "--job", str(job), "--data", own)
    south = network.start("south", "--data", other)
    for site in (north, south):
        wait_until(lambda at=site: at.call("train.status")["state"] == "finished", 120, "the end")

    found, status = ctl(north, "compare", "--export", tmp_path), north.call("train.status")
    assert found["partners"]
    assert found["counts"]["records"] == 2 * found["counts"]["groups"]
    assert found["all"]["together"]["mean"] == pytest.approx(status["accuracy_after"])
    for name, flags in {"last": [], "best": ["--best"], "at home": ["--home"]}.items():
        shown = {key: one["value"] for key, one in found["models"][name]["figures"].items()}
        assert ctl(north, "model", "export", *flags, tmp_path / "model")["which"] == name
        facts = gossipd.load(tmp_path / "model").facts
        assert facts["which"] == name
        for figures in (facts["figures"], status.get(name, facts)["figures"]):
            assert {key: figures[key] for key in shown} == pytest.approx(shown, abs=1e-5)
    again, kept = (load_file(tmp_path / name) for name in ("model", "at-home.safetensors"))
    assert all(numpy.array_equal(again[name], kept[name]) for name in kept)
