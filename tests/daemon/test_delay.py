"""Built-in learners that train while their models travel (`training.delay`)."""

import dataclasses
from collections import defaultdict
from itertools import pairwise

import pytest
import torch
import trio

from daemon.job.exchange.gossip.gathering import Gathering
from daemon.job.exchange.gossip.rounds import RoundExchange
from daemon.job.processes.learner_process import LearnerFailed
from learner.data.dataset import load
from learner.job.reading import job_from_table
from learner.job.settings import ALGORITHMS, Optimizer, Privacy, Robust
from learner.lab import Conditions, Weights
from learner.lab.rounds import Lockstep
from learner.lab.run import peer_samples
from learner.learner import Learner
from learner.privacy import budget
from learner.protocol import messages
from learner.protocol.messages import Mix, RunAhead, RunLocal
from learner.schema import SchemaError
from learner.session import pauses
from learner.training.trainer import Trainer
from tests.daemon.test_lab_equals_network import in_the_lab, job_of, live


def changed(job, **training):
    return dataclasses.replace(job, training=dataclasses.replace(job.training, **training))


@pytest.fixture
def job(small_job):
    """6 rounds of 4 steps for two peers; 2 of the steps are taken during the exchange."""
    return changed(small_job, delay=2, min_peers=2)


@pytest.fixture
def taken(monkeypatch):
    """The trainer of each optimizer step so far."""
    trainers, gradient = [], Trainer._gradient

    def counted(self):
        trainers.append(self)
        return gradient(self)

    monkeypatch.setattr(Trainer, "_gradient", counted)
    return trainers


@pytest.fixture
def travelling(monkeypatch, taken):
    """Messages take 0.4 s. Gives, by peer, the number of its steps during each exchange."""
    during, exchange, gather = defaultdict(list), RoundExchange._exchange, Gathering.gather

    async def slowly(self, *arguments):
        trainer = self._background._learner._learner._learner.learner._session._trainer
        before = taken.count(trainer)
        gathered = await exchange(self, *arguments)
        during[trainer].append(taken.count(trainer) - before)
        return gathered

    async def late(self, *arguments):
        await trio.sleep(0.4)
        return await gather(self, *arguments)

    monkeypatch.setattr(RoundExchange, "_exchange", slowly)
    monkeypatch.setattr(Gathering, "gather", late)
    return during


def commands(peer, kind):
    return [one for learner in peer.learners for one in learner.commands if isinstance(one, kind)]


async def finished(*running):
    for peer in running:
        await peer.until_state("finished")


def refusal(**table):
    with pytest.raises(SchemaError) as error:
        job_from_table(table, source="")
    return [one.message for one in error.value.problems if one.key == "training.delay"]


def test_what_cannot_train_on_is_refused_with_the_reason():
    training = {"local_steps": 4, "delay": 2}
    for name in set(ALGORITHMS) - {"dpsgd", "qg-dsgdm", "scaffold"}:
        assert refusal(algorithm=name, training=training) == [
            f"{name} needs the result of an exchange before its next step"
        ]
    assert "no round waits" in refusal(algorithm="dpsgd", training=training | {"mode": "async"})[0]
    assert "less than" in refusal(algorithm="dpsgd", training=training | {"delay": 4})[0]
    job_from_table({"algorithm": "dpsgd", "training": {"local_epochs": 1, "delay": 30}}, source="")


@pytest.mark.parametrize(("delay", "round_s"), [(0, 1.0), (2, 0.7)])
async def test_steps_are_taken_while_the_models_travel(
    peers, job, taken, travelling, delay, round_s
):
    async with peers() as start:
        a = await start("a", job=changed(job, delay=delay), work_s=0.6)
        await finished(a, await start("b", work_s=0.6))
        rounds = a.saw("train.round")
    # With the delay, 0.3 s of the steps and 0.4 s of travel overlap.
    assert [row["round_s"] for row in rounds[1:]] == pytest.approx([round_s] * 5, abs=0.02)
    assert all(row["mixed"] == 1 for row in rounds)
    assert list(travelling.values()) == [[delay] * 5 + [0]] * 2  # no round follows the last one
    assert len(taken) == 2 * 6 * 4


@pytest.mark.parametrize(
    ("name", "gossip", "other", "bound"),
    [
        ("dpsgd", {"wire": "sparse"}, {}, 1e-3),
        ("scaffold", {}, {}, 1e-3),
        ("qg-dsgdm", {"fragments": 3, "wire": "int8"}, {}, 1e-4),
        ("qg-dsgdm", {"topology": "complete"}, {"robust": Robust(liars=1)}, 1e-5),
    ],
)
async def test_the_laboratory_gives_the_same_models(peers, name, gossip, other, bound):
    waiting = dataclasses.replace(changed(job_of(name, **gossip), local_steps=4), **other)
    job = changed(waiting, delay=2)
    models, names, network = await live(peers, job)
    expected, without = (in_the_lab(each, names, network) for each in (job, waiting))
    assert float((models - expected).norm() / expected.norm()) < bound
    assert float((models - without).norm() / without.norm()) > 2 * bound


async def test_the_merge_gives_all_peers_the_average(peers):
    job = changed(job_of("dpsgd"), delay=1, merge="end")
    models, names, network = await live(peers, job)
    expected = in_the_lab(job, names, network).mean(0)
    assert float((models - expected).norm(dim=1).max() / expected.norm()) < 1e-5


@pytest.mark.parametrize("gossip", [{}, {"wire": "int8"}, {"wire": "topk"}, {"fragments": 3}])
def test_only_the_steps_move_the_mean_of_all_models(monkeypatch, gossip):
    job = changed(job_of("dpsgd", **gossip), local_steps=4, delay=2)
    dataset = load(job.data, "", "", job.seed)
    parts = peer_samples(job, dataset)
    lab = Lockstep(job, dataset, parts, weights=Weights(job, 4), conditions=Conditions())
    expected, apply = lab.x.mean(0), Trainer.apply

    def summed(self, gradients, steps=1):
        before = self.x.clone()
        apply(self, gradients, steps)
        expected.add_((self.x - before).mean(0))

    monkeypatch.setattr(Trainer, "apply", summed)
    for _ in range(job.training.rounds):
        lab.step()
    torch.testing.assert_close(lab.x.mean(0), expected, rtol=0, atol=1e-5)


@pytest.mark.parametrize("gossip", [{}, {"fragments": 3}])
@pytest.mark.parametrize("name", ["dpsgd", "qg-dsgdm"])
def test_a_delay_changes_only_where_gradients_are_computed(monkeypatch, name, gossip):
    """So with gradients that do not depend on the model, it changes nothing."""

    def by_step(self):
        self._losses.append(torch.ones(len(self)))
        return torch.randn(
            self.x.shape, generator=torch.Generator().manual_seed(self._schedule_step)
        )

    monkeypatch.setattr(Trainer, "_gradient", by_step)
    job = changed(job_of(name, **gossip), local_steps=5)
    optimizer = Optimizer(lr=0.05, momentum=0.9, weight_decay=0.0, schedule="cosine")
    job = dataclasses.replace(job, optimizer=optimizer)
    delayed, waiting = (in_the_lab(changed(job, delay=d), list("abcd"), "") for d in (3, 0))
    torch.testing.assert_close(delayed, waiting, rtol=0, atol=1e-4)


@pytest.mark.parametrize(("settle", "rounds"), [(0, 6), (2, 4)])
async def test_private_steps_are_counted_once_and_before_they_are_taken(
    peers, job, monkeypatch, settle, rounds
):
    monkeypatch.setattr(budget, "_epsilon", lambda steps, _: sum(r / n * k for n, r, k in steps))
    private = dataclasses.replace(job, privacy=Privacy("records", epsilon=2.0, settle=settle))
    counted, gradient = [], Trainer._gradient

    def checked(self):
        if self is a.learner.learner._session._trainer:
            counted.append(sum(one.steps for one in a.store.private_steps()))
        return gradient(self)

    monkeypatch.setattr(Trainer, "_gradient", checked)
    async with peers() as start:
        a = await start("a", job=private)
        await finished(a, await start("b"))
        assert len(commands(a, RunAhead)) == rounds - 1
        assert sum(one.steps for one in a.store.private_steps()) == 4 * rounds
    assert counted == [4 * (step // 4 + 1) for step in range(4 * rounds)]


async def test_a_pause_stops_the_steps_and_both_peers_complete_the_exchange(
    peers, job, taken, travelling
):
    async with peers() as start:
        a = await start("a", job=job, work_s=8.0)
        b = await start("b", work_s=8.0)
        await a.until(lambda: len(commands(a, RunLocal)) == 2)
        await a.call("train.pause")
        await a.until_state("paused")
        assert (len(commands(a, RunAhead)), len(commands(a, Mix))) == (1, 1)
        await trio.sleep(60)
        assert len(commands(a, RunAhead)) == 1
        await a.call("train.resume")
        await finished(a, b)
        assert [peer.saw("train.round")[1]["mixed"] for peer in (a, b)] == [1, 1]


async def test_a_round_that_does_not_count_takes_no_steps_of_the_next(peers, job):
    async with peers() as start:
        a = await start("a", job=changed(job, min_peers=1, rounds=400), work_s=1.0)
        b = await start("b", work_s=1.0)
        await a.until(lambda: any(row["mixed"] for row in a.saw("train.round")))
        start.cut_off("a")
        await a.until(lambda: sum(not mix.counts for mix in commands(a, Mix)) >= 3)
        start.cut_off()
        await a.until(lambda: [other.sender for other in commands(a, Mix)[-1].others] == [b.id])
        order = commands(a, (RunLocal, RunAhead, Mix))
    for before, one in pairwise(order):
        if isinstance(one, Mix):
            assert isinstance(before, RunAhead) == one.counts


async def test_a_failure_in_these_steps_is_reported_and_training_goes_on(peers, job):
    async with peers() as start:
        a = await start("a", job=job)
        a.faults[RunAhead] = LearnerFailed("model", "it has diverged")
        await finished(a, await start("b"))
        assert [one["reason"] for one in a.saw("train.retry")] == ["it has diverged"]
        assert a.progress.position.round == 6


def test_snapshots_evaluations_and_checkpoints_have_the_rounds_model(job, tmp_path, monkeypatch):
    def configured():
        learner = Learner()
        ask(learner, messages.Configure(job.to_json(), "", "", 0, str(tmp_path), True, 1))
        return learner

    def ask(learner, command, payload=b""):
        reply, data = learner.answer(command, bytearray(payload))
        assert not isinstance(reply, messages.Failed), reply
        return reply, bytes(data)

    learner, working = configured(), []
    _, before = ask(learner, messages.Snapshot())
    _, sent = ask(learner, RunLocal(1))
    loss = ask(learner, messages.Evaluate())[0].test_loss

    def pause(state):
        working.append(state)
        ask(learner, messages.SaveCheckpoint())

    learner.pause = pause
    monkeypatch.setattr(pauses, "PAUSE_EVERY_S", 0.0)
    ask(learner, RunAhead())
    learner.pause = None
    assert ask(configured(), RunLocal(1))[0].steps == 1  # a restart among these steps
    ask(learner, messages.SaveCheckpoint())
    assert ask(configured(), RunLocal(1))[0].steps == 1  # and one before the mixing
    assert working == [messages.Working(2, done, 4) for done in (0, 1)]
    assert ask(learner, messages.Snapshot())[1] == before != sent  # a joiner gets no unmixed steps
    assert ask(learner, messages.Evaluate())[0].test_loss == loss

    assert ask(learner, Mix.of_whole(1, 0.5, (0.5,)), bytes(len(sent)))[0].loss is None
    halved = torch.frombuffer(bytearray(sent), dtype=torch.float32) / 2
    assert ask(learner, messages.Snapshot())[1] == halved.numpy().tobytes()
    ask(learner, messages.SaveCheckpoint())
    done, second = ask(learner, RunLocal(2))
    assert done.steps == 4
    assert ask(configured(), RunLocal(2))[1] == second
