"""Rounds by the clock: the scaled steps, the learner's time, and the laboratory."""

import dataclasses
from types import SimpleNamespace

import pytest
import torch

from gossipd_study.results.comparison.candidates import for_alone
from learner import algorithms
from learner.algorithms.by_clock import RoundClock
from learner.errors import LearnerError
from learner.job import pace
from learner.job.reading import job_from_table
from learner.job.settings import Job, Optimizer, Training
from learner.lab.conditions import Conditions
from learner.lab.run import build, run
from learner.protocol import messages
from learner.session import pauses
from learner.training.trainer import Trainer
from tests.learner.quadratics import Quadratics, begin, play_apart, ring

UNEQUAL = (2, 8, 8, 8)  # steps
COMPLETE = torch.full((4, 4), 0.25, dtype=torch.float64)


def by_clock(algorithm, steps, effective):
    """Let an algorithm manage `steps` in a round, which count as `effective`."""
    job, trainer = algorithm.settings, algorithm.trainer
    job = dataclasses.replace(job, training=dataclasses.replace(job.training, round_s=1.0))
    algorithm.clock = RoundClock(trainer, job, lambda: trainer.steps_done / steps)
    algorithm.clock.effective = effective
    return algorithm


def sites(name, problem, optimizer, steps, *, scaled=True):
    peers = [begin(name, problem.row(i), optimizer=optimizer) for i in range(len(steps))]
    momentum = peers[0].settings.restarted_momentum
    common = pace.effective_steps([(one, 1) for one in steps], momentum=momentum, is_robust=False)
    return [by_clock(p, k, common if scaled else k) for p, k in zip(peers, steps, strict=True)]


@pytest.mark.parametrize(
    ("name", "lr", "momentum"),
    [
        ("dpsgd", 0.02, 0.0),
        ("dpsgd", 0.002, 0.9),
        ("qg-dsgdm", 0.004, 0.9),
        ("exact-diffusion", 0.02, 0.0),
        ("gossip-nesterov", 0.02, 0.0),
        ("noloco", 0.02, 0.0),
        ("sgp", 0.02, 0.0),
        ("gossip-learning", 0.02, 0.0),
    ],
)
def test_unequal_steps_have_the_fixed_point_of_equal_ones_only_if_scaled(name, lr, momentum):
    problem, optimizer = Quadratics.random(4), Optimizer(lr=lr, momentum=momentum, clip_norm=0)
    equal, scaled, unscaled = (
        play_apart(peers, COMPLETE, range(1, 81)).mean(0)
        for peers in (
            [begin(name, problem.row(i), optimizer=optimizer, local_steps=4) for i in range(4)],
            sites(name, problem, optimizer, UNEQUAL),
            sites(name, problem, optimizer, UNEQUAL, scaled=False),
        )
    )
    # How far the optimum moves if each site counts by its steps.
    bias = (problem.optimum(UNEQUAL) - problem.optimum()).norm()
    assert (equal - problem.optimum()).norm() < 0.1 * bias
    assert (scaled - equal).norm() < 0.15 * bias
    assert (unscaled - equal).norm() > 0.8 * bias


@pytest.mark.parametrize("steps", [3, 12])
def test_with_a_constant_gradient_scaled_steps_are_the_effective_ones(steps):
    """Also the part of the quasi-global momentum, and what it learns from the round."""
    slope = Quadratics.random(1)
    slope.gradients_and_losses = lambda x, batches: (slope.b.clone(), torch.zeros(1))
    optimizer, alone = Optimizer(lr=0.1, clip_norm=0), torch.ones(1, 1)
    fixed, timed = (begin("qg-dsgdm", slope, optimizer=optimizer, local_steps=5) for _ in range(2))
    expected = play_apart([fixed], alone, range(1, 5))
    assert torch.allclose(play_apart([by_clock(timed, steps, 5)], alone, range(1, 5)), expected)


@pytest.mark.parametrize(("name", "momentum"), [("dpsgd", 0), ("dpsgd", 0.9), ("qg-dsgdm", 0.9)])
@pytest.mark.parametrize("steps", [(1, 40, 40, 40, 40, 40), (10, 40, 40, 40, 40, 40)])
def test_a_slow_site_does_not_make_long_steps_on_a_ring_diverge(name, momentum, steps):
    problem = Quadratics.random(6)
    peers = sites(name, problem, Optimizer(lr=0.1, momentum=momentum, clip_norm=0), steps)
    farthest = max(problem.row(i).optimum().norm() for i in range(6))
    assert play_apart(peers, ring(6), range(1, 41)).norm(dim=1).max() < 2 * farthest


def test_statistics_are_not_scaled_and_a_round_has_one_learning_rate(make_trainer):
    optimizer = Optimizer(lr=0.1, schedule="linear")
    timed, plain = (make_trainer(optimizer, round_s=1.0, rounds=2, local_steps=5) for _ in range(2))
    start, trained = plain.x.clone(), plain.layout.trained
    job = Job(algorithm=dataclasses.replace(Job().algorithm, name="dpsgd"))
    for trainer in (timed, plain):
        trainer.begin(2)
    by_clock(algorithms.build(timed, job), 7, 14).local(2)
    plain.run(7)
    assert timed.lr == pytest.approx(0.1 * (1 - 7 / 10))
    assert torch.equal(timed.x[:, trained:], plain.x[:, trained:])
    assert torch.allclose(timed.x[:, :trained], (2 * plain.x - start)[:, :trained], atol=1e-6)


# The learner.


@pytest.fixture
def time(monkeypatch):
    """The learner's clock, on which a step takes `step_s`."""
    time, gradient = SimpleNamespace(now=0.0, step_s=0.3), Trainer._gradient

    def slow_gradient(trainer):
        found = gradient(trainer)
        time.now += time.step_s
        return found

    monkeypatch.setattr(Trainer, "_gradient", slow_gradient)
    monkeypatch.setattr(pauses, "time", SimpleNamespace(perf_counter=lambda: time.now))
    return time


def timed_job(small_job, name="qg-dsgdm"):
    algorithm = dataclasses.replace(small_job.algorithm, name=name)
    return dataclasses.replace(small_job, algorithm=algorithm, training=Training(round_s=2.0))


def local(learner, effective=4, round=1):
    done, message = learner.answer(messages.RunLocal(round, effective_steps=effective), bytearray())
    assert isinstance(done, messages.LocalDone), done
    return done, bytes(message)


@pytest.mark.parametrize(
    ("step_s", "effective", "expected"),
    [
        (0.3, 3, (6, 3, 0.5)),
        (9.0, 99, (1, 99, 4.0)),
        (9.0, 0, (1, 1, 1.0)),
        (0.1, 0, (20, 20, 1.0)),
    ],
)
def test_a_round_has_the_steps_that_fit_and_pauses_do_not_count(
    ready, small_job, time, step_s, effective, expected
):
    learner, time.step_s = ready(timed_job(small_job, "dpsgd")), step_s
    learner.pause = lambda working: setattr(time, "now", time.now + 600)
    done, _ = local(learner, effective)
    assert (done.steps, done.effective_steps, done.scale) == expected
    assert done.seconds == pytest.approx(done.steps * step_s)


@pytest.mark.parametrize("name", ["dpsgd", "qg-dsgdm"])
def test_a_resumed_round_has_the_rest_of_its_time_and_the_same_result(ready, small_job, time, name):
    job, shown = timed_job(small_job, name), []
    straight = ready(job)
    local(straight)  # so that the next round has a momentum, and shorter steps
    straight.answer(messages.Mix.of_whole(1, 1.0, ()), bytearray())

    def save_once(working):
        shown.append((working.done, working.steps))
        if working.done == 4:
            saved, _ = straight.answer(messages.SaveCheckpoint(), bytearray())
            assert isinstance(saved, messages.CheckpointSaved), saved

    straight.pause = save_once
    _, expected = local(straight, round=2)
    done, message = local(ready(job, resume=True), round=2)
    assert shown == [(step, 6) for step in range(1, 6)]
    assert (done.steps, done.seconds) == (6, pytest.approx(0.6))
    assert message == expected


def test_a_round_that_was_saved_after_its_steps_is_not_scaled_twice(ready, small_job, time):
    job = timed_job(small_job, "dpsgd")
    learner = ready(job)
    start = learner._session._trainer.x[0].clone()
    _, first = local(learner, 18)
    learner.answer(messages.SaveCheckpoint(), bytearray())
    done, second = local(ready(job, resume=True), 18)
    first, second = (torch.frombuffer(bytearray(m), dtype=torch.float32) for m in (first, second))
    assert done.steps == 7
    assert 0 < (second - first).norm() < 0.3 * (first - start).norm()


def test_a_site_alone_is_not_held_to_local_steps(small_job, few_samples):
    job = timed_job(small_job)
    job = dataclasses.replace(job, training=Training(round_s=2.0, rounds=10, local_steps=1))
    training = for_alone(job, few_samples, 10)[0].job.training
    assert training.round_s == 0
    assert training.rounds * training.local_steps * training.batch_size >= 100 * 66


# The laboratory.


def lab_job(**training):
    model = {"name": "mlp", "options": {"hidden": [4]}}
    table = {"model": model, "partition": {"parts": 3}, "training": {"rounds": 3, **training}}
    return job_from_table(table, source="test")


def test_equally_fast_sites_compute_what_fixed_steps_do():
    fixed = run(lab_job(local_steps=4))
    timed = run(lab_job(local_steps=4, round_s=1.0), conditions=Conditions(work=(0.25,) * 3))
    assert torch.allclose(timed.models, fixed.models, atol=1e-6)


def test_a_site_that_has_left_stops_slowing_the_others():
    conditions = Conditions(work=(2.0, 2.0, 9.0), leaves=((3, 2),))
    peers, counted = build(lab_job(round_s=4.0), conditions=conditions), []
    for _ in range(23):
        peers.step()
        counted.append(peers.peer_batches[0].clock.counted)
    assert counted == [2, *[1] * 21, 2]
    assert peers.paces.seconds == 2 * 9.0 + 21 * 4.0


def test_the_laboratory_asks_for_the_speeds():
    with pytest.raises(LearnerError, match=r"give conditions\.work"):
        run(lab_job(round_s=1.0))
