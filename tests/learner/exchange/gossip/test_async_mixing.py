"""Async jobs: a message was exchanged for an earlier one, and their difference is added."""

import dataclasses

import pytest
import torch

from learner import algorithms
from learner.exchange.rounds.peer import GossipExchange
from learner.job.forms import MixingRow
from learner.job.settings import Algorithm, Gossip, Job, Robust, Training
from learner.protocol.messages import Mix, RunLocal

WEIGHTS = (0.25, 0.5)
JOB = Job(algorithm=Algorithm("dpsgd"), training=Training(mode="async"))


def mixed(job, trainer, message, theirs, mine):
    """The mixture of a round, and the message that is then sent, both float32 [m]."""
    algorithm = algorithms.build(trainer, job)
    exchange = GossipExchange(algorithm, part=0)
    weights = dict(zip("ab", WEIGHTS, strict=True))
    row = MixingRow(1 - sum(WEIGHTS), weights, earlier=dict(zip("ab", mine.numpy(), strict=True)))
    messages = dict(zip("ab", theirs.numpy(), strict=True))
    command, payload = Mix.of_row(1, row, messages, me="")
    received = []
    algorithm.mix = received.append
    exchange.hand_over(message, RunLocal(1), steps=1)
    done = exchange.apply(command, bytearray().join(payload))
    return received[0][0], torch.frombuffer(done.payload, dtype=torch.float32), algorithm.part(1)


def random(rows, values):
    return torch.rand(rows, values, generator=torch.Generator().manual_seed(rows))


@pytest.mark.parametrize("robust", [Robust(), Robust(liars=1, rule="mean")])
def test_differences_are_added_and_buffers_are_averaged(make_trainer, robust):
    """With BatchNorm: an old difference could make a variance negative. Without and with a rule,
    which take different ways through the code."""
    job, trainer = dataclasses.replace(JOB, robust=robust), make_trainer()
    trained, dimension = trainer.layout.trained, trainer.layout.dimension
    assert trained < dimension
    own, theirs, mine = random(1, dimension), random(2, dimension), random(3, dimension)[:2]
    result, sent, _ = mixed(job, trainer, own, theirs, mine)
    weights = torch.tensor(WEIGHTS)
    moved = own[0] + weights @ (theirs - mine)
    torch.testing.assert_close(result[:trained], moved[:trained])
    averaged = (1 - sum(WEIGHTS)) * own[0] + weights @ theirs
    torch.testing.assert_close(result[trained:], averaged[trained:])
    assert torch.equal(sent[:trained], result[:trained])


def test_what_a_round_makes_anew_is_averaged_as_it_was_sent(make_trainer):
    """Gradients have no lasting difference; the next message has this peer's own ones."""
    job = dataclasses.replace(JOB, algorithm=Algorithm("gradient-gossip"))
    trainer = make_trainer()
    size = trainer.layout.dimension
    own, theirs, mine = random(1, size), random(2, size), random(3, size)[:2]
    result, sent, _ = mixed(job, trainer, own, theirs, mine)
    averaged = (1 - sum(WEIGHTS)) * own[0] + torch.tensor(WEIGHTS) @ theirs
    torch.testing.assert_close(result, averaged)
    assert torch.equal(sent, own[0])


def test_shortened_messages_lose_nothing_of_the_own_model(make_trainer):
    job, trainer = dataclasses.replace(JOB, gossip=Gossip(wire="int8")), make_trainer()
    algorithm = algorithms.build(trainer, job)
    exchange = GossipExchange(algorithm, part=0)
    own = algorithm.part(1).take(random(1, trainer.layout.dimension))
    exchange.hand_over(own, RunLocal(1), steps=1)
    message = bytearray(exchange.apply(Mix.of_whole(1, 1.0, ()), bytearray()).payload)
    assert torch.equal(trainer.x, own)
    assert len(message) == exchange.message_bytes < own.nbytes
    exchange.hand_over(own, RunLocal(2), steps=1)
    row = MixingRow(0.5, {"a": 0.5}, earlier={"a": message})
    exchange.apply(Mix.of_row(2, row, {"a": message}, me="")[0], message + message)
    torch.testing.assert_close(trainer.x, own)
