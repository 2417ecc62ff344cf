"""Scripts that end before the job, that join late, and a second `attach` in one process."""

import subprocess
import sys

import pytest
import torch
from torch import nn

import gossipd
from learner.protocol.messages import SaveCheckpoint, Snapshot
from tests.gossipd.conftest import LearnerThread

pytestmark = pytest.mark.quick


def zeros():
    return torch.zeros(4)


class Counting:
    """A script that adds 1 to all weights in each step."""

    def __init__(self, **options):
        self.weights = {"w": zeros()}
        self.peer = gossipd.attach(self.weights, **options)

    def train(self, steps):
        for _ in range(steps):
            self.weights["w"] += 1
            self.peer.step(loss=1)
        return self


def test_a_script_that_ends_early_leaves_its_last_steps_to_be_mixed(learner, training, capsys):
    script = training(lambda: Counting().train(5).peer.end())
    learner.configure(local_steps=2, rounds=20)
    done = [learner.round(number)[0] for number in (1, 2, 3, 4)]
    script.ended()
    assert [one.steps for one in done] == [2, 2, 1, 0]
    assert learner.round(5, theirs=zeros())[1].tolist() == [5] * 4
    assert learner.round(6)[1].tolist() == [2.5] * 4
    assert "this script has ended in round 3 of 20" in capsys.readouterr().err


def test_a_script_that_waits_gets_the_final_model(learner, training):
    def train():
        script = Counting().train(4)
        script.peer.wait()
        return script.peer.finished, script.weights["w"].tolist()

    script = training(train)
    learner.configure(local_steps=2)
    assert [learner.round(number)[0].steps for number in (1, 2, 3)] == [2, 2, 0]
    learner.round(4, theirs=zeros())
    learner.finish()
    assert script.ended() == (True, [2] * 4)


def test_another_script_can_go_on_after_one_that_has_ended(learner, training):
    training(lambda: Counting().train(2).peer.end())
    learner.configure(local_steps=2)
    assert [learner.round(number)[0].steps for number in (1, 2)] == [2, 0]
    two = training(lambda: Counting().train(4).peer.finished)
    while not learner.round(3)[0].steps:  # until it is attached
        pass
    learner.finish()
    two.ended()


def test_a_restarted_learner_knows_that_the_script_has_ended(learner, training, folder):
    training(lambda: Counting().train(2).peer.end())
    learner.configure(local_steps=2)
    learner.round(1)
    learner.round(2)
    learner.ask(SaveCheckpoint())
    again = LearnerThread(folder)
    again.configure(resume=True, local_steps=2)
    assert again.round(3)[0].steps == 0
    assert again.ask(Snapshot())[1].tolist() == [2] * 4
    again.close()


def test_a_schedule_follows_the_run_also_after_a_late_start(learner, training):
    """The learner begins at round 4 of 5."""
    seen = []

    def train():
        script = Counting()
        while not script.peer.finished:
            seen.append((script.peer.steps_done, script.peer.steps))
            script.train(1)
        return script.peer.steps_done

    script = training(train)
    learner.configure(local_steps=3, rounds=5)
    learner.round(4)
    learner.round(5)
    learner.finish()
    assert script.ended() == 15
    assert seen == [(done, 15) for done in range(9, 15)]


def test_a_script_that_resumes_is_not_warned_of_the_steps_that_are_done(learner, training, capsys):
    def train():
        script = Counting(steps=6)
        while not script.peer.finished:
            script.train(1)

    script = training(train)
    learner.configure(local_steps=2, rounds=3)
    learner.round(2)  # its first turn
    learner.finish()
    script.ended()
    assert "the job ends after" not in capsys.readouterr().err


def test_a_script_is_told_early_that_the_job_ends_before_its_plan(learner, training, capsys):
    def train():
        script = Counting(steps=100)
        while not script.peer.finished:
            script.train(1)

    script = training(train)
    learner.configure(local_steps=2, rounds=3)
    learner.round(1)
    told = "the job ends after 6 more steps, before this script's 100: save the model when"
    assert told in capsys.readouterr().err
    learner.round(2)
    learner.round(3)
    assert "the last round begins" in capsys.readouterr().err
    learner.finish()
    script.ended()


def test_alone_the_plan_is_that_of_the_script():
    script = Counting(alone=True, steps=10).train(3)
    assert (script.peer.steps_done, script.peer.steps) == (3, 10)
    script.peer.wait()


@pytest.mark.parametrize("is_same", [True, False])
def test_a_second_attach_replaces_the_first(learner, training, is_same):
    """As a notebook's cell that runs again, or two models that should be attached together."""

    def train():
        one, two = nn.Linear(4, 1, bias=False), nn.Linear(4, 1, bias=False)
        optimizer = torch.optim.SGD(one.parameters(), lr=0.1)
        other = optimizer if is_same else torch.optim.SGD(two.parameters(), lr=0.1)
        first = gossipd.attach(one, optimizer)
        second = gossipd.attach(one if is_same else two, other)
        with pytest.raises(gossipd.Refused, match=r"gossipd\.attach\(\[a, b\]\)"):
            first.step()
        if is_same:
            optimizer.step()
        else:
            with pytest.raises(gossipd.Refused, match=r"gossipd\.attach\(\[a, b\]\)"):
                optimizer.step()
        second.end()

    script = training(train)
    learner.configure(local_steps=2)
    while learner.round(1)[1] is None:  # the first script has ended
        pass
    script.ended()


@pytest.mark.parametrize(
    ("last", "ends"),
    [("pass", True), ("sys.exit()", True), ("sys.exit(0)", True), ("sys.exit(1)", False),
     ("sys.exit('no data')", False), ("1 / 0", False)],
)  # fmt: skip
def test_only_a_script_without_an_error_has_trained_all_that_it_wanted(last, ends):
    """After an error, the daemon waits for another script."""
    code = f"""
import sys
from gossipd.script.processes.process_peers import remember, take_place

class Peer:
    def end(self):
        print("ended")

remember(take_place("socket"), Peer())
{last}
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert (done.stdout == "ended\n") is ends, done.stderr
