"""Peers that send only the largest changes: what mixing preserves, also if messages are missed."""

import dataclasses
import math

import pytest
import torch
from torch import nn

from learner.exchange.copies.top_k_copies import OWN
from learner.job.forms import MixingRow, TopKChanges
from learner.job.settings import Gossip, Model, Optimizer
from learner.protocol import messages

NAMES = "abc"


def mix_of(round, received, weight, kept):
    forms = dict.fromkeys(received, TopKChanges())
    row = MixingRow(
        1 - weight * len(received), dict.fromkeys(received, weight), TopKChanges(), forms
    )
    return messages.Mix.of_row(round, row, received, me="", copies=tuple(kept))[0]


def copies_at(learner):
    return learner._session._copies._store.copies


class Peers:
    """Three learners that only mix (learning rate 0), from different models."""

    def __init__(self, ready, job):
        self.learners = {name: ready(job, part) for part, name in enumerate(NAMES)}
        self.held = {}  # (receiver, sender): the round of the copy
        self.changes = {name: {} for name in NAMES}
        self.round = 0
        for part, name in enumerate(NAMES):
            self.replace_model(name, seed=part)

    def replace_model(self, name, seed):
        size = len(self.model(name))
        model = torch.rand(size, generator=torch.Generator().manual_seed(seed))
        command = messages.Bootstrap(self.round, (1.0,))
        self.ask(name, command, model.numpy().tobytes())
        self.changes[name] = {}
        self.held = {pair: round for pair, round in self.held.items() if pair[1] != name}

    def ask(self, name, command, payload=b""):
        reply, data = self.learners[name].answer(command, bytearray(payload))
        assert not isinstance(reply, messages.Failed), reply
        return reply, bytes(data)

    def model(self, name):
        data = bytearray(self.ask(name, messages.Snapshot())[1])
        return torch.frombuffer(data, dtype=torch.float32)

    def total(self):
        return sum(self.model(name).double() for name in NAMES)

    def arrives(self, receiver, sender):
        """What the receiver gets: the changes since its copy, or a whole one."""
        since = self.held.get((receiver, sender))
        self.held[receiver, sender] = self.round
        if since is None:
            taken, copy = self.ask(sender, messages.Snapshot(sent=True))
            assert taken.round == self.round
            return copy
        return b"".join(self.changes[sender][r] for r in range(since + 1, self.round + 1))

    def play(self, *without):
        """A round; the pairs in `without` do not mix. Returns the replies."""
        self.round += 1
        for name in NAMES:
            _, self.changes[name][self.round] = self.ask(name, messages.RunLocal(self.round))
        replies = {}
        for name in NAMES:
            senders = tuple(
                other for other in NAMES if other != name and {name, other} not in map(set, without)
            )
            parts = [self.arrives(name, sender) for sender in senders]
            command = mix_of(self.round, dict(zip(senders, parts, strict=True)), 1 / 3, NAMES)
            replies[name], _ = self.ask(name, command, b"".join(parts))
        return replies


def job_of(small_job, wire):
    gossip = Gossip("complete", wire=wire, fraction=0.1)
    return dataclasses.replace(small_job, optimizer=Optimizer(lr=0), gossip=gossip)


@pytest.fixture
def three(ready, small_job):
    return Peers(ready, job_of(small_job, "topk"))


@pytest.fixture(params=["topk", "sparse"])
def either(ready, small_job, request):
    return Peers(ready, job_of(small_job, request.param))


def test_the_sum_of_all_models_stays_the_same_while_they_approach_each_other(either):
    before, spread = either.total(), float((either.model("a") - either.model("b")).norm())
    for _ in range(80):
        either.play()
    assert torch.allclose(either.total(), before, atol=1e-4)
    assert float((either.model("a") - either.model("b")).norm()) < 0.1 * spread


def test_missed_rounds_new_links_and_new_models_preserve_the_sum(either):
    either.play()
    before = either.total()
    either.play("ab")
    either.play("ab", "bc")
    either.play()  # two and either rounds of changes
    del either.held["a", "b"]  # a link that one side lost
    either.play()
    assert torch.allclose(either.total(), before, atol=1e-5)
    either.replace_model("c", seed=9)
    before = either.total()
    for _ in range(3):
        either.play()
    assert torch.allclose(either.total(), before, atol=1e-5)


def test_a_sparse_job_begins_without_whole_copies(ready, small_job):
    job = dataclasses.replace(job_of(small_job, "sparse"), optimizer=Optimizer(lr=0.1))
    one, other = ready(job, 0), ready(job, 1)
    changes = [other.answer(messages.RunLocal(round), bytearray())[1] for round in (1, 2)]
    one.answer(messages.RunLocal(2), bytearray())
    payload = bytearray(b"".join(changes))  # of both rounds: this peer had no link in the first
    assert len(payload) < 0.05 * 4 * 650 * 2
    command = mix_of(2, {"b": payload}, 0.5, "b")
    reply, _ = one.answer(command, payload)
    assert reply.rejected == ()
    copies = [learner._session._copies for learner in (one, other)]
    assert copies[0].start_digest == copies[1].start_digest
    assert torch.equal(copies_at(one)["b"].values, copies_at(other)[OWN].values)


def test_a_round_that_is_repeated_does_not_add_changes_twice(three):
    three.play()
    three.ask("a", messages.RunLocal(2))
    _, changes = three.ask("b", messages.RunLocal(2))
    command = mix_of(2, {"b": changes}, 0.5, "b")
    three.ask("a", command, changes)
    once = copies_at(three.learners["a"])["b"].values.clone()
    three.ask("a", messages.RunLocal(2))
    three.ask("a", command, changes)
    assert torch.equal(copies_at(three.learners["a"])["b"].values, once)


@pytest.mark.parametrize("what", ["nan", "places", "no copy"])
def test_invalid_changes_are_left_out_and_the_copy_is_deleted(three, what):
    three.play()
    three.ask("a", messages.RunLocal(2))
    changes = bytearray(three.ask("b", messages.RunLocal(2))[1])
    changes[-4:] = {"nan": b"\xff" * 4, "places": bytes(4), "no copy": changes[-4:]}[what]
    sender = "x" if what == "no copy" else "b"
    before = three.model("a")
    command = mix_of(2, {sender: changes}, 0.5, "b")
    reply, _ = three.ask("a", command, changes)
    assert reply.rejected == (sender,)
    assert torch.allclose(three.model("a"), before, atol=1e-6)
    assert sender not in copies_at(three.learners["a"])


def test_copies_of_lost_neighbours_are_deleted(three):
    three.play()
    three.ask("a", messages.RunLocal(2))
    three.ask("a", mix_of(2, {}, 0.0, "c"))
    assert list(copies_at(three.learners["a"])) == [OWN, "c"]


def test_before_the_first_message_there_is_no_copy(three):
    reply, _ = three.learners["a"].answer(messages.Snapshot(sent=True), bytearray())
    assert (reply.kind, "sent" in str(reply.message)) == ("job", True)
    assert math.isfinite(float(three.total().sum()))


def normed(input_shape, classes):
    values = math.prod(input_shape)
    return nn.Sequential(nn.Flatten(), nn.Linear(values, classes), nn.BatchNorm1d(classes))


def test_averaged_buffers_are_mixed_fully_in_every_round(ready, small_job):
    job = dataclasses.replace(
        small_job,
        model=Model(f"{__name__}:normed"),
        gossip=Gossip("complete", wire="topk", fraction=0.01),
    )
    peers = Peers(ready, job)
    for _ in range(3):
        peers.play()
        one, other = (peers.model(name)[-20:] for name in "ab")
        assert torch.allclose(one, other, atol=1e-5)
