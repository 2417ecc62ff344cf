"""A learner with private training: what it never repeats, and what is not in its checkpoints."""

import dataclasses

import pytest
import torch

from learner import algorithms
from learner.data.dataset import load
from learner.job.settings import Algorithm, Model, Privacy
from learner.privacy import budget
from learner.protocol import messages
from learner.training.assembly import one_peer
from tests.learner.test_learner import ask, mix, model_of


@pytest.fixture
def private_job(small_job, monkeypatch):
    monkeypatch.setattr(
        budget, "_epsilon", lambda history, delta: sum(r / n * count for n, r, count in history)
    )
    return dataclasses.replace(small_job, privacy=Privacy("records"))


def planned(learner, round):
    reply, _ = ask(learner, messages.ScheduleNoise(round, (), 0.0, 1e-5))
    assert isinstance(reply, messages.NoiseScheduled), reply
    return reply


def test_a_resumed_learner_repeats_neither_records_nor_noise(ready, small_job, private_job):
    for job, repeats in ((small_job, True), (private_job, False)):
        first = ready(job, part=int(repeats))
        if job.privacy.active:
            planned(first, 1)
        ask(first, messages.RunLocal(1))
        mix(first, 1, 1.0, (), torch.empty(0))
        ask(first, messages.SaveCheckpoint())
        ends = []
        for _ in range(2):
            again = ready(job, part=int(repeats), resume=True)
            if job.privacy.active:
                planned(again, 2)
            ends.append(ask(again, messages.RunLocal(2))[1])
        assert torch.equal(*ends) == repeats


def test_a_checkpoint_has_no_secret(ready, private_job):
    learner = ready(private_job)
    planned(learner, 1)
    ask(learner, messages.RunLocal(1))
    session = learner._session
    names = session._algorithm.state().keys()
    assert not [name for name in names if name.startswith("batches.")]
    assert {name for name in names if "random" in name} == {"gradients.random"}  # of dropout


def test_a_round_that_rests_needs_no_noise_and_changes_nothing(ready, private_job):
    learner = ready(private_job)
    before = model_of(learner)
    reply, sent = ask(learner, messages.RunLocal(1, rests=True))
    assert (reply.steps, reply.loss) == (0, None)
    assert torch.equal(sent, before)


def test_the_plan_follows_from_the_records_and_the_rounds_left(ready, private_job):
    learner = ready(private_job)  # 479 records, batches of 16, rounds of 2 steps
    first, late = planned(learner, 1), planned(learner, 51)
    assert (first.steps, first.rounds, late.rounds) == (2, 100, 50)
    assert first.rate == pytest.approx(16 / 479, rel=0.01)
    assert first.noise == pytest.approx(2 * late.noise, rel=0.02)


def test_peers_that_never_trained_are_averaged_by_the_graphs_weights(small_job):
    """Gossip learning weighs by steps; with a spent budget there are none."""
    job = dataclasses.replace(small_job, algorithm=Algorithm("gossip-learning"))
    merging = algorithms.build(one_peer(job, load(job.data, "", "", 1), 0), job)
    weights = torch.tensor([[0.5, 0.25, 0.25]])
    assert torch.equal(merging.weigh(weights, torch.zeros(3, 1)), weights)


def test_a_round_never_has_more_steps_than_were_counted(make_trainer):
    """More records make longer epochs, also for a round that was begun before."""
    small, large = make_trainer(local_epochs=1), make_trainer(samples=140, local_epochs=1)
    small.begin(9)
    small.run(2)
    state = small.state()
    large.restore({name: t for name, t in state.items() if "order" not in name} | {
        name: t for name, t in large.state().items() if "order" in name
    })  # fmt: skip
    large.begin(9)
    assert large.steps_left <= large.round_steps


def test_layers_that_stay_at_home_get_noise_as_well(ready, private_job):
    """The shared layers' gradients depend on them."""
    model = Model("mlp", options={"hidden": [8]}, personal=("head",))
    heads = []
    for _ in range(2):  # the same records and weights
        learner = ready(dataclasses.replace(private_job, model=model))
        planned(learner, 1)
        ask(learner, messages.RunLocal(1))
        heads.append(model_of(learner)[520:])
    assert (heads[0] != heads[1]).all()
