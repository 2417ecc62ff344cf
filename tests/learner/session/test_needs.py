"""What a built-in job says of its memory and disk. Here, every model counts as large."""

from dataclasses import replace

import pytest
from torch import nn

from learner.job.settings import Algorithm, Model, Optimizer
from learner.learner import Learner
from learner.model.vector import Layout
from learner.protocol import messages
from learner.script import needs
from learner.script.needs import Room
from learner.session.needs import costs_of

AMPLE = Room(free_memory=10**12, machine_memory=1e12, allowed_memory=1e12, free_disk=1e12)


@pytest.fixture
def small_job(small_job):
    return replace(small_job, algorithm=Algorithm("dpsgd"))


@pytest.fixture
def configured_with(configure, small_job, monkeypatch):
    """Configure a job of 650 weights, with SGD and momentum, in a room with these changes."""
    monkeypatch.setattr(needs, "MIN_WEIGHTS", 0)
    monkeypatch.setattr(needs, "PROCESS_BYTES", 0)

    def answer(learner=None, **changes):
        monkeypatch.setattr(Room, "at", lambda folder: replace(AMPLE, **changes))
        return (learner or Learner()).answer(configure(small_job), b"")[0]

    return answer


def test_a_small_model_gets_no_statement(configure, small_job):
    assert Learner().answer(configure(small_job), b"")[0].needs == ""


def test_the_needs_are_a_warning_if_less_is_free(configured_with):
    reply = configured_with()
    assert reply.needs == "this run needs about 26.6 kB of memory, and 26.0 kB of disk"
    assert not reply.lacks_room
    assert not configured_with(free_memory=24_100).lacks_room  # the module has 2,600 B already
    reply = configured_with(free_memory=20_000)
    assert reply.lacks_room
    assert "WARNING: only 22.6 kB of memory are free" in reply.needs


@pytest.mark.parametrize(
    ("room", "words"),
    [
        ({"machine_memory": 10_000}, "need at least 10.4 kB of memory, and this machine has 10.0"),
        ({"allowed_memory": 10_000}, "whose container or service allows 10.0 kB"),
        ({"free_disk": 2000}, "need at least 2.6 kB of disk for one checkpoint"),
    ],
)
def test_what_cannot_fit_is_refused(configured_with, room, words):
    reply = configured_with(**room)
    assert (type(reply), reply.kind) == (messages.Failed, "job")
    assert words in str(reply.message)
    assert reply.reason_code == ("failed:disk" if "free_disk" in room else "failed:memory")
    assert str(reply.message).endswith("then type: gossipctl train start")


def test_a_run_that_has_begun_goes_on_with_a_full_disk(configured_with):
    configured_with(learner := Learner())
    learner.answer(messages.SaveCheckpoint(), b"")
    assert configured_with(free_disk=0).needs == ""


@pytest.mark.parametrize(
    ("algorithm", "optimizer", "measured", "checkpoint"),
    [
        ("dpsgd", Optimizer(momentum=0.0), 31, 4),
        ("dpsgd", Optimizer(), 39, 8),
        ("dpsgd", Optimizer("adam"), 51, 12),
        ("scaffold", Optimizer(), 53, 14),
        ("scaffold", Optimizer("adam"), 64, 18),
        ("gt", Optimizer(), 62, 12),
        ("gtadam", Optimizer(), 78, 20),
    ],
)
def test_the_estimate_fits_what_was_measured(small_job, algorithm, optimizer, measured, checkpoint):
    job = replace(small_job, algorithm=Algorithm(algorithm), optimizer=optimizer)
    model = nn.Linear(9, 10)
    costs = costs_of(job, model, Layout.of(model, Model().buffers))
    assert costs.not_streamed == pytest.approx(measured, rel=0.06)
    assert costs.least_in_learner < measured / 2
    assert costs.checkpoint == checkpoint


def test_a_base_with_adapters_costs_little_more_than_its_weights(small_job):
    model = nn.Sequential(nn.Linear(99, 10, bias=False), nn.Linear(10, 1, bias=False))
    model[0].requires_grad_(False)
    layout = Layout.of(model, Model().buffers, constant={"0.weight"})
    costs = costs_of(small_job, model, layout)
    assert (costs.not_streamed, costs.checkpoint) == (4.37, 0.08)
