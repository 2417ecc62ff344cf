"""Training scripts in rounds by the clock. Only their steps move the clock."""

import itertools
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from torch import nn

import gossipd
from daemon.job.round.paces import Paces
from gossipd.script.optimization import by_clock
from gossipd.script.transport.handshake import Hello
from learner.errors import LearnerError
from learner.imports import torchvision
from learner.job import pace
from learner.job.reading import job_from_table
from learner.script.greeting import check_hello
from tests.gossipd.test_trainers import beside, hugging_face, trained

JOB = job_from_table({"model": {"name": "script"}, "training": {"round_s": 8}}, source="test")


@pytest.fixture
def time(monkeypatch):
    time = SimpleNamespace(now=0.0)
    monkeypatch.setattr(by_clock, "monotonic", lambda: time.now)
    return time


def changes(learner, rounds, effective):
    """Return each round's reply, and by how much it has lowered the first weight."""
    replies, weights = [], [0.0]
    for number in range(1, rounds + 1):
        done, sent = learner.round(number, effective_steps=effective)
        replies.append(done)
        weights.append(float(sent[0]))
    learner.finish()
    return replies, [before - after for before, after in itertools.pairwise(weights)]


def with_arrays(time, step_s, *, steps=1000):
    weights = {"w": np.zeros(2)}
    peer = gossipd.attach(weights)
    progress = set()
    for step in range(steps):
        if peer.finished:
            break
        progress.add((peer.round, peer.steps_done))
        weights["w"] -= 1
        time.now += step_s(step)
        peer.step()
    peer.wait()
    return sorted(progress)


@pytest.mark.parametrize(("step_s", "steps"), [(1, 8), (3, 2), (20, 1)])
def test_all_speeds_count_the_same_and_have_the_same_progress(
    learner, training, time, step_s, steps
):
    script = training(lambda: with_arrays(time, lambda _: step_s))
    learner.configure(round_s=8, local_steps=10)
    replies, moved = changes(learner, 3, effective=3)
    assert [done.steps for done in replies] == [steps] * 3
    assert moved == pytest.approx([min(3, steps), 3, 3])
    assert script.ended() == [(1, 4), (2, 14), (3, 24)]


def test_a_turn_that_hangs_or_ends_counts_by_its_work(learner, training, time):
    script = training(lambda: with_arrays(time, lambda step: 99 if step == 16 else 1, steps=30))
    learner.configure(round_s=8, rounds=6)
    replies, moved = changes(learner, 6, effective=4)
    script.ended()
    assert [done.steps for done in replies] == [8, 8, 1, 8, 5, 0]
    assert moved == pytest.approx([4, 4, 0.5, 4, 2.5, 0])


def test_only_a_lasting_slowness_becomes_the_pace():
    posted = []
    notices = SimpleNamespace(publish=lambda topic, pace, run: posted.append(topic.text_of(pace)))
    paces = Paces(None, notices, JOB, "run")
    for number, steps in enumerate([1, 50, 1, 1, 50, 1, 1, 1, 1, 1], 1):
        paces.announce(number, steps)
    assert posted == ["3 50 0"]
    paces.announce(11, 1)
    paces.announce(12, 1)
    assert posted[1:] == ["13 1 50"]


def with_optimizer(time, step_s, **options):
    """Accumulate two batches a step, with a gradient of 1. Returns the lengths of the steps."""
    weight = nn.Parameter(torch.zeros(1))
    optimizer = torch.optim.SGD([weight], lr=1.0, **options)
    peer = gossipd.attach({"w": weight}, optimizer)
    peer.step()
    lengths = []
    while not peer.finished:
        for batch in range(2):
            (weight.sum() / 2).backward()
            time.now += step_s / 2
            if batch == 0:
                assert not peer.step()
        before = weight.item()
        optimizer.step()
        optimizer.zero_grad()
        lengths.append(before - weight.item())
        assert optimizer.param_groups[0]["lr"] == 1
        peer.step()
    return lengths


def test_a_fast_script_takes_shorter_steps_and_keeps_its_own_rate(learner, training, time):
    script = training(lambda: with_optimizer(time, 1))
    learner.configure(round_s=8)
    assert changes(learner, 3, effective=2)[1] == pytest.approx([2, 2, 2])
    assert script.ended() == [1] * 16 + [0.25] * 8


@pytest.mark.parametrize("zeros", [np.zeros, torch.zeros])
def test_without_an_optimizer_each_step_is_shortened(learner, training, time, zeros):
    def train():
        weights = {"w": zeros(1)}
        peer = gossipd.attach(weights)
        seen = []
        while not peer.finished:
            seen.append(float(weights["w"][0]))
            weights["w"] -= 1
            time.now += 1
            peer.step()
        return seen

    script = training(train)
    learner.configure(round_s=8)
    assert changes(learner, 3, effective=2)[1] == pytest.approx([2, 2, 2])
    assert script.ended()[16:] == [-4 - 0.25 * step for step in range(8)]


@pytest.mark.parametrize("step_s", [1, 2, 4])
def test_quasi_global_momentum_moves_as_with_the_common_steps(learner, training, time, step_s):
    script = training(lambda: with_optimizer(time, step_s, momentum=0.5, nesterov=True))
    learner.configure(round_s=8, rounds=5, algorithm="qg-dsgdm")
    _, moved = changes(learner, 5, effective=4)
    script.ended()
    momentum = 0.0
    for before, change in itertools.pairwise(moved):
        momentum = 0.9 * momentum + 0.1 * before / 4
        expected = pace.effect(4, 0.5) + pace.carried(4, 0.5) * momentum
        assert change == pytest.approx(expected, rel=1e-5)


def test_several_processes_agree_on_the_end_with_few_broadcasts(time):
    shared = []
    first = SimpleNamespace(count=2, share=lambda value: shared.append(value) or value)
    second = SimpleNamespace(count=2, share=lambda value: shared[-1])
    deadlines = [by_clock.Deadline(1000, first), by_clock.Deadline(5, second)]
    for step in range(1, 1001):
        time.now += 1
        assert [deadline.is_over(step) for deadline in deadlines] == [step == 1000] * 2
    assert len(shared) <= 16


def test_a_script_that_cannot_follow_the_clock_is_refused():
    with pytest.raises(LearnerError, match=r"Flower.*with training.round_s = 0"):
        check_hello(JOB, Hello(parameters=[], follows_clock=False))


@pytest.mark.filterwarnings("ignore")  # of the libraries
class TestTrainersGoOnBeyondTheirPlan:
    """They plan six steps, and manage five in each of three rounds."""

    RATES = pytest.approx([1] * 5 + [4 / 6] * 5 + [2 / 6] * 5)
    BATCHES = [(torch.ones(2, 2), torch.ones(2, 1))] * 3

    @pytest.fixture
    def run(self, learner, wait_for_learner, monkeypatch):
        torchvision()
        monkeypatch.setattr(by_clock, "monotonic", itertools.count().__next__)
        return lambda train: beside(learner, lambda: (wait_for_learner(), train()), round_s=5)[1]

    @pytest.mark.parametrize("own", [{"max_steps": 6}, {"num_train_epochs": 1}])
    def test_hugging_face(self, run, folder, monkeypatch, own):
        pytest.importorskip("transformers")
        monkeypatch.setattr("gossipd.transformers.goes_by_clock", lambda target: True)
        trainer, rates = hugging_face(folder, logging_steps=0.5, **own)
        assert torch.equal(run(trainer.train), trained(trainer.model))
        assert rates == self.RATES
        assert trainer.args.max_steps == own.get("max_steps", -1)
        assert trainer.state.logging_steps == 3

    def test_hugging_face_says_if_it_was_built_before_the_job(self, run, folder, capsys):
        trainer, _ = hugging_face(folder, max_steps=6)
        assert torch.equal(run(trainer.train), trained(trainer.model))
        assert "stops after its own 6 steps" in capsys.readouterr().err

    @pytest.mark.parametrize("own", [{"max_steps": 6}, {"max_epochs": 2}])
    def test_lightning(self, run, folder, own):
        lightning = pytest.importorskip("lightning")
        from gossipd.lightning import GossipCallback

        class Module(lightning.LightningModule):
            def __init__(self):
                super().__init__()
                self.layer = nn.Linear(2, 1)

            def training_step(self, batch):
                rates.append(self.optimizers().param_groups[0]["lr"] / 0.01)
                return self.layer(batch[0]).mean()

            def configure_optimizers(self):
                optimizer = torch.optim.SGD(self.parameters(), lr=0.01)
                scheduler = torch.optim.lr_scheduler.LinearLR(optimizer, 1, 0, 6)
                return [optimizer], [{"scheduler": scheduler, "interval": "step"}]

        def fit(**options):
            quiet = {"logger": False, "enable_checkpointing": False, "enable_progress_bar": False}
            trainer = lightning.Trainer(callbacks=[GossipCallback()], **quiet, **own)
            trainer.fit(module, torch.utils.data.DataLoader(self.BATCHES), **options)
            trainer.save_checkpoint(folder / "last.ckpt")

        rates = []
        module = Module()
        weights = run(fit)
        assert rates == self.RATES
        fit(ckpt_path=folder / "last.ckpt")
        assert torch.equal(weights, trained(module))

    def test_ignite(self, run):
        ignite = pytest.importorskip("ignite")
        from gossipd.ignite import GossipHandler

        model = nn.Linear(2, 1)
        optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
        engine = ignite.engine.create_supervised_trainer(model, optimizer, nn.MSELoss())
        GossipHandler(model, optimizer).attach(engine)
        assert torch.equal(run(lambda: engine.run(self.BATCHES, max_epochs=2)), trained(model))
        assert engine.state.iteration == 15
