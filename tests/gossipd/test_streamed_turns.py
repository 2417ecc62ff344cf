"""A script's legs, beside a partner whose change always equals its own."""

import os
import subprocess
import sys

import pytest
import torch
from torch import nn

import gossipd
from learner.exchange.sliced import member
from learner.job.plans import Turn
from learner.job.streaming import Fragment, Stream
from learner.protocol.messages import Contribution, Failed, Mix, RunLocal, SaveCheckpoint, Snapshot
from learner.protocol.slices import EncodeSlices, EntryLayout, FoundHistory, ReduceSlice
from tests.gossipd import streamed_script
from tests.gossipd.conftest import LIMIT_S, LearnerThread

STEPS = 8
ROUNDS = 5
FRAGMENTS = 4
PARTS = (0,)
JOB = {"local_steps": STEPS, "algorithm": "scaffold", "plan": {"bits": 8, "fragments": FRAGMENTS}}


def ask(learner, command, payload=b""):
    reply, data = learner.ask_bytes(command, payload)
    assert not isinstance(reply, Failed), reply
    return bytes(data)


def exchange(learner, round, fragment, *, is_last=False):
    change = ask(learner, EncodeSlices(PARTS, 8.0, is_last, fragment))
    command = ReduceSlice(PARTS, 0, 8.0, (len(change),) * 2, (1, 1), fragment=fragment)
    result = ask(learner, command, change * 2)
    layout = EntryLayout(PARTS, PARTS, counted=PARTS, fragment=fragment)
    reducer = Contribution("other", 0.0, size_bytes=len(result))
    ask(learner, Mix(round, Contribution("me", 0.0), (reducer,), entry=layout), result)


def stream(learner, fragments=(FRAGMENTS,) * ROUNDS, **options):
    """Run a whole job, with so many fragments in each turn. Yields after each turn."""
    learner.configure(rounds=len(fragments), **JOB | options)
    ask(learner, RunLocal(1, turn=Turn()))
    ask(learner, FoundHistory())
    exchange(learner, 1, Fragment(fragments[0] - 1, fragments[0]))
    for round, count in enumerate(fragments[1:], 2):
        yield
        later_steps = (len(fragments) - round) * STEPS
        position = Stream(count, count, drains=not later_steps) if count > 1 else None
        if position is None:
            ask(learner, RunLocal(round, turn=Turn()))
            exchange(learner, round, Fragment())
        while position is not None:
            leg = position.leg(turn_steps=STEPS, later_steps=later_steps)
            ask(learner, RunLocal(round, turn=Turn(), leg=leg))
            following = position.following()
            exchange(learner, round - bool(following), leg.fragment, is_last=position.is_last)
            position = following
    learner.finish()


def final_model(folder, training, train, **options):
    learner = LearnerThread(folder)
    learner.limit_s = 12 * LIMIT_S
    script = training(train)
    try:
        list(stream(learner, **options))
        joint = learner.ask(Snapshot())[1]
        script.join(6 * LIMIT_S)
        return script.ended(), joint
    finally:
        learner.close()


def train_in_two_processes(folder, form, *arguments):
    command = [sys.executable, "-m", "torch.distributed.run", "--standalone", "--nproc-per-node=2"]
    command += [streamed_script.__file__, form, str(folder / "weights"), *arguments]
    subprocess.run(command, env={**os.environ, "OMP_NUM_THREADS": "1"}, check=True)
    return [torch.load(folder / f"weights-{rank}") for rank in range(2)]


@pytest.mark.parametrize("form", ["ddp", "fsdp", "fsdp apart"])
def test_all_processes_keep_an_edit_in_flight(folder, training, form):
    """The edit changes the sign of weights whose mean magnitude is 0.07."""
    plain, _ = final_model(folder, training, lambda: streamed_script.train("plain", edited_at=36))
    results, _ = final_model(folder, training, lambda: train_in_two_processes(folder, form, "36"))
    for model, _ in results:
        assert (model - plain).abs().max() < 0.03


@pytest.mark.parametrize("form", ["channels_last", "ddp", "fsdp", "ddp apart", "fsdp apart"])
def test_a_tensor_is_cut_alike_in_any_order_and_in_shards(folder, training, form):
    plain, joint = final_model(folder, training, lambda: streamed_script.train("plain"))
    assert plain.equal(joint)

    def train():
        if form == "channels_last":
            return [(streamed_script.train(form), 0)]
        return train_in_two_processes(folder, form)

    results, _ = final_model(folder, training, train)
    models, written = zip(*results, strict=True)
    if form in ("ddp", "fsdp") and sys.platform == "linux":  # each process moves its own share
        assert 0.4 < written[1] / sum(written) < 0.5
    else:
        assert not any(written[1:])
    for model in models:
        assert (model - plain).abs().max() < 5e-4


def constant_gradients(seen=None):
    """Return a script whose weights each have the gradient 1. With `seen`, it calls `peer.step`,
    and notes what it is told."""

    def train():
        model = nn.Linear(30, 1, bias=False)
        nn.init.constant_(model.weight, 4.0)
        optimizer = torch.optim.SGD(model.parameters(), 2**-6)
        peer = gossipd.attach(model, optimizer)
        while not peer.finished:
            model.weight.grad = torch.ones_like(model.weight)
            optimizer.step()
            if seen is not None:
                seen.append((peer.step(), peer.is_joint, peer.steps_done))
        return model.weight.detach()[0]

    return train


@pytest.mark.quick
def test_a_result_overwrites_only_the_steps_of_its_flight(folder, training):
    """The first and the last leg of a run have nothing in flight. The last fragment is the first to
    leave, and the first turn's other steps stay in the script."""
    weights, joint = final_model(folder, training, constant_gradients(), algorithm="dpsgd")
    assert weights.equal(joint)
    counted_steps = ((4 - weights) * 2**6).round().tolist()
    assert counted_steps == [32] * 22 + [34] * 8


@pytest.mark.quick
def test_a_script_is_told_of_each_turns_end_and_is_joint_only_at_the_last(folder, training):
    seen = []
    final_model(folder, training, constant_gradients(seen))
    assert [step for _, _, step in seen] == list(range(1, ROUNDS * STEPS + 1))
    assert [step for is_told, _, step in seen if is_told] == [8, 18, 26, 34, 40]
    assert [step for _, is_joint, step in seen if is_joint] == [40]


@pytest.mark.quick
def test_the_mean_gradient_is_right_although_the_fragments_change(folder, training, monkeypatch):
    means = []
    end_turn = member._end_turn

    def note_gradient(sync, gradient, round, **options):
        means.append(None if gradient is None else set(gradient[0].tolist()))
        end_turn(sync, gradient, round, **options)

    monkeypatch.setattr(member, "_end_turn", note_gradient)
    seen = []
    fragments = (4, 4, 8, 3, 1, 1, 8, 4)
    weights, joint = final_model(folder, training, constant_gradients(seen), fragments=fragments)
    assert means == [{1.0}] * (1 + 4 + 8 + 3 + 8 + 4 + 3)
    assert weights.equal(joint)
    assert [step for _, _, step in seen] == list(range(1, len(fragments) * STEPS + 1))


@pytest.mark.quick
def test_a_checkpoint_has_the_joint_model(learner, folder, training):
    script = training(constant_gradients())
    turns = stream(learner)
    next(turns)
    next(turns)
    joint = learner.ask(Snapshot())[1].clone()
    ask(learner, SaveCheckpoint())
    list(turns)
    script.ended()
    learner.close()

    again = LearnerThread(folder)
    assert again.configure(resume=True, rounds=ROUNDS, **JOB).round == 2
    assert again.ask(Snapshot())[1].equal(joint)
    again.close()
