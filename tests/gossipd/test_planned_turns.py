"""A script's turns under a plan: of several rounds, and with steps during the exchange."""

import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
import torch
from torch import nn

import gossipd
from gossipd.script.processes import preemption
from gossipd.script.transport.handshake import Hello
from learner.job.plans import Turn
from learner.protocol.messages import AwaitScript, Encode, Failed, Mix, RunLocal, SaveCheckpoint
from tests.gossipd.conftest import LIMIT_S, LearnerThread

pytestmark = pytest.mark.quick


def planned_round(learner, number, *, theirs=None, mixes=True, **turn):
    """Run a turn that ends with round `number`, and mix its whole message with `theirs`."""
    done, _ = learner.ask(RunLocal(number, turn=Turn(**turn)))
    assert not isinstance(done, Failed), done
    _, sent = learner.ask(Encode(number))
    if mixes:
        payload = (sent if theirs is None else theirs(sent.clone())).numpy().tobytes()
        reply, _ = learner.ask(Mix.of_whole(number, 0.5, (0.5,)), payload)
        assert not isinstance(reply, Failed), reply
    return done, sent


def test_batch_norm_keeps_the_statistics_of_the_steps_during_an_exchange(learner, training):
    def train():
        model = nn.BatchNorm1d(1, momentum=0.5)
        peer = gossipd.attach(model)
        while not peer.finished:
            model(torch.full((2, 1), 8.0))
            model.weight.data += 1
            peer.step()

    def with_other_statistics(sent):
        return torch.cat([sent[:2], torch.tensor([sent[2] + 2, 0.0])])

    script = training(train)
    learner.configure(local_steps=4, algorithm="dpsgd", guard=False)
    _, sent = planned_round(learner, 1, theirs=with_other_statistics, overlap=3)
    assert sent[2:].tolist() == [8 - 8 / 2**4, 1 / 2**4]
    _, sent = planned_round(learner, 2)
    # The mixing has added 1 to the mean. The variance would be negative, so it is the mixed one.
    assert sent[2:].tolist() == [8 - 8 / 2**8 + 1 / 2, 1 / 2**5 / 2]
    learner.finish()
    script.ended()


def test_a_script_that_follows_no_plan_keeps_its_count_of_steps(learner, script, monkeypatch):
    read = Hello.from_message
    monkeypatch.setattr(
        Hello, "from_message", lambda message: replace(read(message), follows_plans=False)
    )
    one = script()
    learner.configure(rounds=9, algorithm="dpsgd")
    done, _ = planned_round(learner, 3, span=3)
    assert (done.steps, one.peer.round, one.peer.steps) == (2, 3, 18)
    learner.finish()
    one.ended()


def test_the_steps_of_an_overlap_count_when_layers_are_unfrozen(learner, training, folder):
    def train():
        model = nn.Linear(1, 1)
        model.bias.requires_grad_(False)
        peer = gossipd.attach(model)
        seen = []
        while not peer.finished:
            seen.append(peer.steps_done)
            model.bias.requires_grad_(len(seen) > 4)
            model.weight.data += 1
            peer.step()
        return seen

    script = training(train)
    options = {"local_steps": 4, "rounds": 2, "algorithm": "dpsgd", "guard": False}
    learner.configure(**options)
    planned_round(learner, 1, overlap=3)
    assert isinstance(learner.ask(RunLocal(2, turn=Turn()))[0], Failed)
    assert learner.ask(AwaitScript())[0].kind == "anew"
    following = LearnerThread(folder)
    following.configure(resume=True, **options)
    learner.close()
    following.ask(AwaitScript())
    planned_round(following, 2)
    following.finish()
    assert script.ended() == list(range(8))
    following.close()


def test_a_checkpoint_during_an_exchange_keeps_the_rounds_of_its_turn(learner, script, folder):
    one = script(steps=6)
    learner.configure(rounds=9, algorithm="dpsgd")
    _, sent = planned_round(learner, 3, span=3, overlap=1, mixes=False)
    learner.ask(SaveCheckpoint())
    one.ended()
    learner.close()

    again = LearnerThread(folder)
    assert again.configure(rounds=9, algorithm="dpsgd", resume=True).resumed_span == 3
    other = script()
    again.ask(AwaitScript())
    done, resumed = planned_round(again, 3, span=3)
    assert (done.steps, other.taken, resumed.tolist()) == (6, 0, sent.tolist())
    again.finish()
    other.ended()
    again.close()


def test_processes_that_exit_during_an_exchange_have_ended(learner, folder, training):
    command = [sys.executable, "-m", "torch.distributed.run", "--standalone", "--nproc-per-node=2"]
    script = Path(__file__).with_name("distributed_script.py")
    command += [str(script), "ddp", str(folder / "weights"), "5"]
    environment = {**os.environ, "OMP_NUM_THREADS": "1"}
    processes = training(lambda: subprocess.run(command, env=environment, check=False).returncode)
    learner.limit_s = 6 * LIMIT_S
    learner.configure(local_steps=4, algorithm="dpsgd", guard=False)
    planned_round(learner, 1, overlap=3)
    processes.join(6 * LIMIT_S)
    assert processes.ended() == 0
    done, _ = planned_round(learner, 2)
    assert (done.steps, done.ended) == (0, True)


def test_a_schedulers_signal_ends_a_long_turn_with_its_round(
    learner, training, folder, monkeypatch
):
    monkeypatch.setenv(preemption.MARKER, str(folder / "preempted"))

    def train():
        model = nn.Linear(1, 1)
        peer = gossipd.attach(model)
        steps = 0
        while not peer.finished:
            steps += 1
            if steps == 6:
                (folder / "preempted").touch()
            peer.step()
        return steps, peer.reason

    script = training(train)
    learner.configure(local_steps=4, rounds=100, algorithm="dpsgd", guard=False)
    learner.ask(RunLocal(50, turn=Turn(span=50)))
    assert script.ended() == (8, preemption.REASON)
