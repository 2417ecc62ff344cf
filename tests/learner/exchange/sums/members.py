"""Learners of a job with secure aggregation, and the daemons' part of a round between them."""

import dataclasses

import torch

from learner.job.reading import job_from_table
from learner.learner import Learner
from learner.protocol import messages, sums

DIGITS = {
    "model": {"name": "linear"},
    "data": {"source": "digits"},
    "partition": {"kind": "iid", "parts": 4},
    "algorithm": {"name": "dpsgd"},
    "optimizer": {"lr": 0.1},
    "training": {"local_steps": 2, "batch_size": 16, "min_peers": 3},
    "gossip": {"wire": "fp32"},
    "privacy": {"secure_aggregation": True},
}


def secure_job(**sections):
    names = {*DIGITS, *sections}
    table = {name: DIGITS.get(name, {}) | sections.get(name, {}) for name in names}
    return job_from_table(table, source="test")


def ordinary(job):
    privacy = dataclasses.replace(job.privacy, secure_aggregation=False)
    return dataclasses.replace(job, privacy=privacy)


class Member:
    def __init__(self, command, name):
        self.name, self.learner, self._command = name, Learner(), command
        self.ready = self.ask(command)

    def restarted(self, **changes):
        return Member(dataclasses.replace(self._command, resume=True, **changes), self.name)

    def call(self, command, *parts):
        """The reply and its payload. Commands pass the codec, as they do between processes."""
        payload = tuple(map(bytearray, parts)) if len(parts) > 1 else bytearray(*parts)
        reply, sent = self.learner.answer(messages.decode(messages.encode(command)), payload)
        return reply, bytes(sent)

    def ask(self, command, *parts):
        reply, self.sent = self.call(command, *parts)
        assert not isinstance(reply, messages.Failed), reply
        return reply

    @property
    def trainer(self):
        return self.learner._session._trainer

    @property
    def algorithm(self):
        return self.learner._session._algorithm

    @property
    def x(self):
        """What is in the trainer, whatever commands may see of it."""
        return self.trainer.x[0].clone()

    def snapshot(self, fragment=0):
        self.ask(messages.Snapshot(fragment))
        return torch.frombuffer(bytearray(self.sent), dtype=torch.float32)

    def digest(self):
        return self.ask(sums.DescribeJoint()).digest

    def train(self, round, weight=1, **options):
        """The local steps. Returns this member's term."""
        self.done = self.ask(messages.RunLocal(round, **options))
        assert self.sent == b""
        self.offer = self.ask(sums.OfferSum(round))
        offer = self.offer
        return sums.Term(self.name, offer.key, weight, offer.exponents, offer.tensor_exponents)

    def mask(self, round, group, run="run"):
        """The shares for all members of the group."""
        assert self.ask(sums.Mask(round, run, tuple(group))) == sums.Masked()
        size = sums.slice_bytes(self.ready.message_bytes, len(group))
        assert len(self.sent) == len(group) * size
        return [self.sent[at : at + size] for at in range(0, len(self.sent), size)]

    def discard(self, round):
        return self.ask(messages.Mix.of_whole(round, 1.0, (), counts=False))


def but(parts, at):
    return [*parts[:at], *parts[at + 1 :]]


def add_up(members, round, group):
    """The rest of a round whose local steps are done."""
    shares, slices = [member.mask(round, group) for member in members], []
    for at, member in enumerate(members):
        mine = but([of_one[at] for of_one in shares], at)
        assert member.ask(sums.AddShares(round), *mine) == sums.SharesAdded()
        slices.append(member.sent)
    for at, member in enumerate(members):
        assert member.ask(sums.OpenSum(round), *but(slices, at)) == sums.SumOpened()
        assert member.ask(messages.Mix.of_whole(round, 1.0, ())).distance == 0


def run_round(members, round, weights=None, **options):
    weights = weights or [1] * len(members)
    pairs = zip(members, weights, strict=True)
    add_up(members, round, [member.train(round, weight, **options) for member, weight in pairs])
