"""Attacks and robust rules that are classes from outside."""

import sys
from types import ModuleType

import pytest
import torch

from cli.local.run import script_job, setup_for
from learner.aggregation.rules import rule_of
from learner.attacks.live_attacker import Attacker
from learner.errors import LearnerError
from learner.job.reading import job_from_table
from learner.lab import Liars, run
from learner.schema import SchemaError


class Flip:
    def __init__(self, scale=1):
        self.scale = scale

    def __call__(self, honest):
        return honest.mul_(-self.scale).mean(0)


class ForgedFlip(Flip):
    def forge(self, known):
        return self(known.honest).repeat(len(known.victims), 1)


def flip(honest, scale=1):
    return Flip(scale)(honest)


class Trimmed:
    def __init__(self, f=0):
        self.f = f

    def __call__(self, vectors):
        return vectors.sort(0).values[self.f : len(vectors) - self.f].mean(0)


class Counting:
    """Its result shows how often this object was called."""

    calls = 0

    def __call__(self, own, received, weights):
        self.calls += 1
        return torch.full_like(own, self.calls)


@pytest.fixture(autouse=True)
def _research(monkeypatch):
    module = ModuleType("research")
    vars(module).update(globals(), __name__="research")
    monkeypatch.setitem(sys.modules, "research", module)


def job_with(**robust):
    table = {
        "algorithm": "dpsgd",
        "model": {"name": "linear"},
        "gossip": {"topology": "complete"},
        "partition": {"parts": 4},
        "training": {"rounds": 2, "local_steps": 1},
    }
    return job_from_table(table | {"robust": robust}, source="test")


@pytest.mark.parametrize("name", ["Flip", "ForgedFlip", "flip"])
def test_an_own_attack_acts_as_the_built_in_one(name):
    own, built_in = (
        run(job_with(), liars=Liars(f"{attack}:scale=2", peers=(3,))).models
        for attack in (f"research:{name}", "SignFlipping")
    )
    torch.testing.assert_close(own, built_in)
    live = Attacker(f"research:{name}:scale=2", ()).forge(torch.ones(1, 3), ("a", "b"), 1)
    assert live.tolist() == [[-2.0] * 3] * 2


@pytest.mark.parametrize(
    ("attack", "reason"),
    [
        ("research:Flop", "did you mean 'Flip'"),
        ("research:Flip:size=2", "research:Flip failed: TypeError"),
        ("torch:sum", "must return a torch.float32 tensor of shape"),
    ],
)
def test_a_wrong_attack_says_why(attack, reason):
    with pytest.raises(LearnerError, match=reason):
        run(job_with(), liars=Liars(attack, peers=(3,)))


def test_a_class_of_all_vectors_is_a_rule_and_gets_the_number_of_liars():
    own, built_in = (
        run(job_with(rule=rule, liars=1)).models for rule in ("research:Trimmed", "trimmed-mean")
    )
    torch.testing.assert_close(own, built_in)


def test_each_peer_has_its_own_object():
    assert (run(job_with(rule="research:Counting")).models == 2).all()


def test_a_class_of_byzfl_is_a_rule():
    from learner import imports

    imports.torchvision()
    pytest.importorskip("byzfl")
    rule = rule_of(job_with(rule="byzfl:TrMean", liars=1))
    mixed = rule(torch.zeros(2), torch.tensor([[1.0, 1], [2, 9], [99, 3]]), [0.25] * 3, 1)
    assert mixed.vector.tolist() == [1.5, 2.0]


def test_flipped_labels_are_refused_for_a_script():
    with pytest.raises(SchemaError, match="cannot reach a script's labels"):
        setup_for(script_job(3), peers=3, source="train.py", attack="LabelFlipping", liars=1)
