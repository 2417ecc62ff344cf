"""A script never takes its own model for the averaged one."""

import math
from dataclasses import replace

import pytest
import torch

from learner.protocol.messages import Merge, Mix, OfferMerge, RunLocal, SaveCheckpoint
from tests.gossipd.conftest import LearnerThread


def train_alone(learner):
    learner.ask(RunLocal(1))
    learner.ask(replace(Mix.of_whole(1, 1.0, ()), is_alone=True))


@pytest.mark.parametrize(("theirs", "is_joint"), [(None, False), (math.nan, False), (0.0, True)])
def test_only_a_merge_with_another_model_makes_the_model_joint(learner, script, theirs, is_joint):
    running = script()
    learner.configure(rounds=1)
    train_alone(learner)
    learner.ask(OfferMerge(1))
    if theirs is None:
        learner.ask(Merge(1, 1.0, (), ()))
    else:
        learner.ask(Merge(1, 0.5, (0.5,), ("bob",)), torch.full((4,), theirs).numpy().tobytes())
    learner.finish()
    assert running.ended().peer.is_joint == is_joint


@pytest.mark.parametrize("has_partner", [False, True])
def test_a_checkpoint_remembers_whether_its_model_is_joint(learner, script, folder, has_partner):
    first = script(steps=2)
    learner.configure(rounds=1)
    if has_partner:
        learner.round(1, torch.zeros(4))
    else:
        train_alone(learner)
    learner.ask(SaveCheckpoint())
    learner.finish()
    first.ended()
    learner.close()

    again = LearnerThread(folder)
    again.configure(resume=True, rounds=1)
    again.finish()
    second = script().ended()
    again.close()
    assert (second.error, second.peer.is_joint) == (None, has_partner)
