"""A built-in job's BatchNorm trains with the joint statistics in the second half of its run."""

import pytest
import torch
from torch import nn

from learner.job.algorithms import JOINT_STATISTICS
from learner.lab import build, run

STATISTICS = slice(-6, None)
ROUNDS = 16


def normalized(*_, **__):
    return nn.Sequential(nn.Linear(2, 3), nn.BatchNorm1d(3), nn.ReLU(), nn.Linear(3, 2))


def wide(*_, **__):
    hidden = (
        nn.Sequential(nn.Linear(size, 32), nn.BatchNorm1d(32), nn.ReLU()) for size in (2, 32, 32)
    )
    return nn.Sequential(*hidden, nn.Linear(32, 2))


@pytest.fixture
def job_with(make_job):
    def make(*, training=(), **sections):
        model = {"name": f"{__name__}:normalized"}
        training = {"rounds": ROUNDS, "local_steps": 3, **dict(training)}
        sections = {"partition": {"kind": "dirichlet", "alpha": 0.1}, "model": model, **sections}
        return make_job(gossip={"topology": "complete"}, training=training, **sections)

    return make


def moving_rounds(job, kind="gossip"):
    """The rounds in which the first peer's statistics have changed."""
    peers = build(job, kind=kind)
    rounds = []
    for number in range(1, ROUNDS + 1):
        before = peers.x[0, STATISTICS].clone()
        peers.step()
        if (peers.x[0, STATISTICS] - before).abs().max() > 1e-4:
            rounds.append(number)
    assert kind != "gossip" or torch.allclose(peers.x[0], peers.x[1], atol=1e-4)
    return rounds


@pytest.mark.parametrize(
    ("sections", "last"),
    [
        ({}, 8),
        ({"algorithm": {"name": "scaffold"}}, 8),
        ({"privacy": {"secure_aggregation": True}}, 8),
        ({"training": {"delay": 1}}, 9),  # this round brings the steps of the last overlap
        ({"training": {"batch_norm": "local"}}, ROUNDS),
    ],
)
def test_the_statistics_stay_from_the_middle_on(job_with, sections, last):
    assert moving_rounds(job_with(**sections)) == list(range(1, last + 1))


def test_peers_with_equal_data_keep_their_own_statistics(job_with):
    job = job_with(
        model={"name": f"{__name__}:wide"},
        data={"options": {"samples": 6000}},
        partition={"kind": "iid"},
    )
    assert run(job).revision == "1"


@pytest.mark.parametrize("kind", ["local", "centralized", "federated"])
def test_baselines_keep_their_own_statistics(job_with, kind):
    assert moving_rounds(job_with(), kind)[-1] == ROUNDS


def test_only_a_run_that_it_has_changed_has_another_revision(job_with, make_job):
    assert run(job_with()).revision == f"1{JOINT_STATISTICS}"
    assert run(job_with(training={"batch_norm": "local"})).revision == "1"
    assert run(make_job()).revision == "1"


def test_a_resumed_trainer_has_the_same_limit(job_with):
    job = job_with(optimizer={"lr": 2.0})
    peers = build(job)
    for _ in range(8):
        peers.step()
    trainers = [peers.peer_batches[0].trainer, build(job).peer_batches[0].trainer]
    trainers[1].restore(trainers[0].state())
    for trainer in trainers:
        trainer.fixed_from = job.training.fixed_from([trainer.offset_round])
        trainer.begin(9)
        trainer.run(3)
    assert trainers[0].x.equal(trainers[1].x)
    assert trainers[1].state()["batch_norm.limit"][1] == 6
