"""A drafted model above a megabyte is sent in few bytes."""

import random
from dataclasses import replace

import pytest
import torch

from gossipd_study.drafts.drafted_job import draft_job
from gossipd_study.drafts.exchange import exchange_for
from learner.data import dataset
from learner.job.columns import OwnTable
from learner.job.reading import job_from_table, job_from_toml
from learner.lab import build
from learner.model import networks

PRIVACY = '\n[privacy]\nmechanism = "records"\n'


@pytest.fixture(scope="module")
def wide(tmp_path_factory):
    """A table of 135 numbers, which only their bends make large."""
    draw, file = random.Random(1), tmp_path_factory.mktemp("wide") / "genes.csv"
    rows = [[*(f"gene{n}" for n in range(135)), "ill"]]
    for number in range(30):
        rows.append([*(f"{draw.gauss(0, 1):.2f}" for _ in range(135)), ["no", "yes"][number % 2]])
    file.write_text("".join(",".join(row) + "\n" for row in rows))
    return f"csv:{file}"


@pytest.mark.parametrize(
    ("weights", "owners", "topology", "degree", "wire", "rounds"),
    [
        (250_000, 8, "complete", 6, "fp32", 100),
        (250_000, 33, "expander", 6, "fp32", 100),
        (250_001, 2, "complete", 6, "int8", 100),
        (250_001, 6, "complete", 6, "int8", 100),
        (250_001, 7, "base-k", 1, "int8", 500),
        (250_001, 32, "base-k", 1, "int8", 500),
        (250_001, 33, "expander", 6, "int8", 100),
    ],
)
def test_size_and_owners_decide_and_the_steps_in_all_stay(
    weights, owners, topology, degree, wire, rounds
):
    exchange = exchange_for(weights, owners)
    gossip = job_from_toml(exchange.section, source="job.toml").gossip
    assert (gossip.topology, gossip.degree, gossip.wire) == (topology, degree, wire)
    assert (exchange.rounds, exchange.rounds * exchange.local_steps) == (rounds, 1000)


def test_the_draft_knows_its_models_size_and_can_be_made_private_or_robust(wide):
    text = draft_job(wide, ["ill"], "", OwnTable(), 8)
    job = job_from_toml(text, source="job.toml")
    data = dataset.load(job.data, wide, "", 1)
    model = networks.build(job.model, data.x_train.shape[1:], 2, 1, columns=job.data.columns)
    assert f"has {sum(one.nbytes for one in model.parameters()) / 1e6:.1f} MB" in text
    assert (job.gossip.wire, job.training.rounds, job.training.local_steps) == ("int8", 500, 2)
    private = text.replace('weighting = "samples"', 'weighting = "equal"') + PRIVACY
    assert job_from_toml(private, source="job.toml").privacy.active
    robust = text.replace('"base-k"', '"complete"') + "\n[robust]\nliars = 1\n"
    assert job_from_toml(robust, source="job.toml").robust.active


def test_rows_are_spread_over_the_short_rounds(wide):
    text = draft_job(wide, ["ill"], "", OwnTable(), 8, rows=1_000_000)
    training = job_from_toml(text, source="job.toml").training
    assert (training.rounds, training.local_steps, training.batch_size) == (500, 24, 256)


def test_changes_far_smaller_than_a_step_of_int8_are_not_lost():
    """As in fine-tuning."""

    def change(job):
        peers = build(job)
        start = peers.x.clone()
        for _ in range(10):
            peers.step()
        peers.merge()
        return peers.x - start, start

    table = {
        "model": {"name": "linear"},
        "optimizer": {"lr": 1e-5},
        "partition": {"kind": "shards", "parts": 4},
        "training": {"local_steps": 2},
        "gossip": {"topology": "base-k", "degree": 1},
    }
    job = job_from_table(table, source="test")
    exact, start = change(job)
    rounded, _ = change(replace(job, gossip=replace(job.gossip, wire="int8")))
    assert exact.abs().max() < start.abs().max() / 127 / 10
    assert torch.dist(rounded, exact) < 0.05 * exact.norm()
