"""The penalty and the length of a round, which follow from the records of all sites."""

import math

import pytest
import torch
from torch.nn import functional

from learner import algorithms
from learner.data.batches import Batches
from learner.data.dataset import Dataset
from learner.job.reading import job_from_table
from learner.job.round_length import Length, round_length
from learner.job.settings import Training
from learner.training.assembly import many_peers, one_peer_on

RECORDS = 40


def records(count=RECORDS):
    x = torch.randn(count, 3, generator=torch.Generator().manual_seed(0))
    y = (x[:, 0] > 0.5).long()
    return Dataset(x, y, x[:4], y[:4], 2)


def job(penalty=8.0, privacy=None, **training):
    table = {
        "model": {"name": "linear"},
        "optimizer": {"penalty": penalty, "clip_norm": 0, "schedule": "cosine"},
        "training": {"batch_size": RECORDS, "local_steps": 2, **training},
    }
    return job_from_table(table | ({"privacy": privacy} if privacy else {}), source="the test")


def added(wanted, data, sites=None):
    """What the penalty adds to the first gradient, and the trainer."""
    found = []
    for one in (job(0.0, wanted.privacy.active and {"mechanism": "records"}), wanted):
        trainer = one_peer_on(one, data, 0)
        if sites:
            trainer.use_sites(*sites)
        trainer.begin(1)
        found.append(trainer.gradients(1)[0])
    return found[1] - found[0], trainer


@pytest.mark.parametrize(
    ("training", "sites", "count"),
    [({}, None, RECORDS), ({}, (400, 3), 400), ({"rows": 200}, (400, 3), 200)],
    ids=["alone", "as told", "the job's rows"],
)
def test_the_penalty_is_divided_by_all_records_and_follows_the_loss(training, sites, count):
    data = records()
    penalty, trainer = added(job(**training), data, sites)
    loss = functional.cross_entropy(trainer.module()(data.x_train), data.y_train).item()
    events = data.y_train.float().mean().item()
    constant = -events * math.log(events) - (1 - events) * math.log(1 - events)
    wanted = 8 / count * loss / constant * trainer.x[0, :6]
    torch.testing.assert_close(penalty, torch.cat([wanted, torch.zeros(2)]))  # none on the bias


def test_a_site_without_events_gets_a_finite_penalty():
    data = records()
    data.y_train.zero_()
    penalty, trainer = added(job(), data)
    torch.testing.assert_close(penalty[:6], 8 / RECORDS * 2 * trainer.x[0, :6])


@pytest.mark.parametrize(("rows", "count"), [(0, 3 * RECORDS), (500, 500)])
def test_a_private_job_uses_neither_its_loss_nor_passes(rows, count):
    pytest.importorskip("opacus")
    wanted = job(privacy={"mechanism": "records"}, rows=rows, min_peers=3, passes=1000)
    penalty, trainer = added(wanted, records())
    torch.testing.assert_close(penalty[:6], 8 / count * trainer.x[0, :6])
    assert (trainer.round_steps, trainer.rate) == (2, 1.0)


def test_a_huge_penalty_does_not_diverge():
    wanted = job(1e6)
    trainer = one_peer_on(wanted, records(), 0)
    trainer.begin(1)
    trainer.run(100)
    assert trainer.x[0, :6].abs().max() < 0.2


def test_many_peers_get_the_penalties_that_each_would_get():
    wanted, parts = job(passes=30), [torch.arange(10), torch.arange(10, RECORDS)]
    found = []
    for singly in (False, True):
        trainers = many_peers(wanted, records(), parts, singly=singly)
        for trainer in trainers:
            trainer.use_sites(RECORDS, 2)
            trainer.begin(1)
            trainer.run(3)
        found.append(torch.cat([trainer.x for trainer in trainers]))
    torch.testing.assert_close(*found)


@pytest.mark.parametrize(
    ("count", "sites", "length"),
    [
        (80, 2, Length(10, 32)),
        (80, 20, Length(10, 32)),
        (8000, 2, Length(15, 80)),
        (60_000, 3, Length(24, 256)),
        (4_000_000, 20, Length(200, 300)),
        (4_000_000, 2, Length(200, 1024)),
        (2**40, 2, Length(200, 1024)),
    ],
)
def test_the_length_of_a_round(count, sites, length):
    assert round_length(Training(passes=30), count, sites) == length
    assert round_length(Training(), count, sites) == Length(10, 32)


def test_the_job_can_ask_for_more_than_the_limits():
    assert round_length(Training(passes=1, local_steps=500, batch_size=2000), 100, 2) == Length(
        500, 2000
    )


def test_resized_batches_leave_no_few_records_over():
    batches = Batches(34, 32, torch.Generator())
    batches.resize(32)
    assert [len(next(batches)) for _ in range(3)] == [17, 17, 17]


def test_a_site_that_joins_changes_the_length_of_the_next_round_but_not_the_rate():
    trainer = one_peer_on(job(passes=30, rounds=4, batch_size=20), records(), 0)
    trainer.begin(3)
    assert (trainer.steps_left, trainer.lr) == (15, pytest.approx(0.05))
    trainer.use_sites(1000, 10)
    trainer.begin(3)
    assert trainer.steps_left == 15
    trainer.repeat()
    trainer.begin(3)
    assert (trainer.steps_left, trainer.lr) == (38, pytest.approx(0.05))


def test_a_run_that_is_resumed_in_a_round_keeps_the_sites_with_which_it_began():
    wanted, saved = job(passes=3, rounds=4, batch_size=8), []

    def rounds(trainer, algorithm, sites):
        for number, told in enumerate(sites, 1):
            trainer.use_sites(*told)
            trainer.begin(number)
            algorithm.receive(algorithm.message(number))

    first, second = (one_peer_on(wanted, records(), 0) for _ in range(2))
    whole, resumed = algorithms.build(first, wanted), algorithms.build(second, wanted)
    first.between_steps = lambda: saved.append(whole.state())
    rounds(first, whole, [(200, 2), (900, 3)])
    resumed.restore(saved[3])
    rounds(second, resumed, [(900, 3), (900, 3)])
    assert torch.equal(first.x, second.x)
