"""What a streaming script has trained or edited must arrive, whatever happens within the turn."""

import time

import numpy
import pytest
import torch
from torch import nn

import gossipd
from learner.job.plans import Turn
from learner.job.streaming import Fragment, Stream
from learner.protocol.messages import Contribution, Evaluate, Failed, Mix, RunLocal, Snapshot
from learner.protocol.slices import EntryLayout, FoundHistory, GiveJointState, TakeJointState
from tests.gossipd.test_streamed_turns import JOB, PARTS, STEPS, ask, exchange, final_model

pytestmark = pytest.mark.quick


def begin(learner, *, rounds=20, algorithm="dpsgd"):
    learner.configure(rounds=rounds, **JOB | {"algorithm": algorithm})
    ask(learner, RunLocal(1, turn=Turn()))
    ask(learner, FoundHistory())
    exchange(learner, 1, Fragment(3, 4))


def take_leg(learner, round, position, *, count=4, drains=False):
    stream = Stream(count, count, drains, position)
    leg = stream.leg(turn_steps=STEPS, later_steps=0 if drains else STEPS)
    return learner.ask(RunLocal(round, turn=Turn(), leg=leg))[0]


def run_legs(learner, round, positions, *, count=4, drains=False):
    for position in positions:
        if take_leg(learner, round, position, count=count, drains=drains).has_change:
            exchange(learner, round - (position < count - 1), Fragment(position, count))


def joint_weights(learner):
    return learner.ask(Snapshot())[1].round().int().tolist()


def counting(steps, *, last_value=None):
    """Return a script whose weights count its steps, from 1."""

    def train():
        model = nn.Linear(32, 1, bias=False)
        nn.init.ones_(model.weight)
        optimizer = torch.optim.SGD(model.parameters(), 1.0)
        peer = gossipd.attach(model, optimizer)
        for _ in range(steps):
            model.weight.grad = -torch.ones_like(model.weight)
            optimizer.step()
        if last_value is not None:
            model.weight.data.fill_(last_value)
        peer.end()

    return train


@pytest.mark.parametrize("pruned_at", [11, 13, 15, 17])
def test_pruned_weights_stay_zero(folder, training, pruned_at):
    pruned = torch.arange(400) % 3 == 0

    def train():
        random = torch.Generator().manual_seed(0)
        model = nn.Linear(400, 1, bias=False)
        nn.init.uniform_(model.weight, 1, 2, generator=random)
        optimizer = torch.optim.SGD(model.parameters(), 0.01)
        peer = gossipd.attach(model, optimizer)
        while not peer.finished:
            step = peer.steps_done + 1
            model.weight.grad = torch.randn(1, 400, generator=random) * ~(
                pruned & (step > pruned_at)
            )
            optimizer.step()
            if step == pruned_at:
                model.weight.data[0, pruned] = 0
            peer.step()
        return model.weight.detach()[0]

    weights, _ = final_model(folder, training, train)
    assert (weights == 0).equal(pruned)


def test_a_script_knows_before_each_step_whether_that_ends_a_turn(folder, training):
    """Hugging Face's Trainer computes and prints its mean loss only then."""
    exchanges_at = []

    def train():
        model = nn.Linear(40, 1)
        optimizer = torch.optim.SGD(model.parameters(), 0.01)
        peer = gossipd.attach(model, optimizer)
        peer.step()
        while not peer.finished:
            model(torch.ones(40)).sum().backward()
            optimizer.step()
            if peer.has_done_turn():
                exchanges_at.append(peer.steps_done)
            peer.step()

    final_model(folder, training, train)
    assert exchanges_at == list(range(STEPS, 5 * STEPS + 1, STEPS))


def test_an_evaluation_does_not_cost_the_steps_that_it_waits_for(learner, training):
    def train():
        model = nn.Linear(40, 1)
        optimizer = torch.optim.SGD(model.parameters(), 0.01)
        peer = gossipd.attach(model, optimizer, evaluate=lambda: {"accuracy": 0.5})
        while not peer.finished:
            if peer.steps_done == 11:
                time.sleep(0.5)
            model(torch.ones(40)).sum().backward()
            optimizer.step()
            peer.step()

    training(train)
    begin(learner)
    run_legs(learner, 2, [0])
    evaluated = learner.ask(Evaluate())[0]
    assert evaluated.seconds == learner.inside._session._script.scores.evaluation_s
    learner.finish()


def test_a_faulty_joint_state_leaves_the_fragment_that_waits(learner, training):
    training(counting(70))
    begin(learner)
    take_leg(learner, 2, 0)
    command = TakeJointState(digest="wrong", keeps_turn=False, own_share=0.0)
    assert isinstance(learner.ask_bytes(command, bytes(128))[0], Failed)
    exchange(learner, 1, Fragment(0, 4))
    assert joint_weights(learner)[0] == 11
    learner.finish()


def test_each_fragment_brings_what_a_side_of_a_split_has_learnt(learner, training):
    training(counting(200))
    begin(learner)
    digest = take_leg(learner, 2, 0).reference_digest
    other_side = ask(learner, GiveJointState(digest, b""))
    exchange(learner, 1, Fragment(0, 4))
    run_legs(learner, 2, range(1, 4))
    for round in (3, 4, 5):
        run_legs(learner, round, range(4))
    take_leg(learner, 6, 0)
    ask(learner, Evaluate())
    ask(learner, TakeJointState(digest=digest, keeps_turn=False, own_share=1.0), other_side)
    layout = EntryLayout(PARTS, (), counted=(), fragment=Fragment(0, 4))
    ask(learner, Mix(5, Contribution("me", 0.0), (), entry=layout))
    run_legs(learner, 6, range(1, 4))
    run_legs(learner, 7, range(4))
    assert min(joint_weights(learner)) > 30
    learner.finish()


def test_an_owner_that_is_left_alone_after_its_last_step_keeps_all_steps(learner, training):
    training(counting(2 * STEPS))
    begin(learner, rounds=2)
    run_legs(learner, 2, range(3), drains=True)
    take_leg(learner, 2, 3, drains=True)
    ask(learner, Mix(2, Contribution("me", 1.0), (), counts=False, is_alone=True))
    ask(learner, RunLocal(2, turn=Turn()))
    ask(learner, Mix(2, Contribution("me", 1.0), (), is_alone=True))
    # The first three fragments have missed a leg. The last one was not sent yet.
    assert joint_weights(learner) == [15] * 24 + [17] * 8


def test_the_last_weights_all_arrive_although_the_fragments_change(learner, training):
    training(counting(13, last_value=100.0))
    begin(learner)
    run_legs(learner, 2, range(4))
    run_legs(learner, 3, range(8), count=8)
    assert joint_weights(learner) == [100] * 32


def test_the_last_weights_all_arrive_although_the_next_turn_is_not_streamed(learner, training):
    training(counting(13, last_value=100.0))
    begin(learner)
    run_legs(learner, 2, range(4))
    assert learner.ask(RunLocal(3, turn=Turn()))[0].has_change
    exchange(learner, 3, Fragment())
    assert joint_weights(learner) == [100] * 32
    assert not learner.ask(RunLocal(4, turn=Turn()))[0].has_change


def test_the_last_weights_all_arrive_although_streaming_begins_after_them(learner, training):
    training(counting(5, last_value=100.0))
    begin(learner)
    run_legs(learner, 2, range(3))
    assert not take_leg(learner, 2, 3).has_change  # that fragment has left first
    assert joint_weights(learner) == [100] * 32


def test_a_script_is_not_told_of_a_model_that_has_buffers_of_its_own(learner, training):
    seen = []

    def train():
        model = nn.Sequential(nn.Linear(4, 8), nn.BatchNorm1d(8))
        optimizer = torch.optim.SGD(model.parameters(), 0.01)
        peer = gossipd.attach(model, optimizer)
        while not peer.finished:
            model(torch.randn(4, 4)).square().sum().backward()
            optimizer.step()
            if peer.step():
                with peer.joint_model():
                    seen.append(peer.is_joint)

    script = training(train)
    learner.configure(rounds=20, **JOB)
    ask(learner, RunLocal(1, turn=Turn()))
    digest = learner.ask(FoundHistory())[0].digest
    ask(learner, TakeJointState(digest=digest, keeps_turn=False, own_share=0.0))
    layout = EntryLayout(PARTS, (), counted=(), fragment=Fragment(3, 4))
    ask(learner, Mix(1, Contribution("me", 0.0), (), entry=layout))
    run_legs(learner, 2, range(4))
    run_legs(learner, 3, range(2))
    learner.finish()
    script.ended()
    assert seen[:2] == [False, True]


def test_a_script_with_arrays_goes_on_after_a_streamed_entry(learner, training):
    def train():
        weights = {"w": numpy.zeros(40, numpy.float32)}
        peer = gossipd.attach(weights)
        while not peer.finished:
            weights["w"] += 1
            peer.step()

    script = training(train)
    begin(learner)
    assert learner.ask(RunLocal(2, turn=Turn()))[0].steps == STEPS
    learner.finish()
    script.ended()
