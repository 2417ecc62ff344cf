"""All trainers keep what `LocalTraining` promises to algorithms."""

import pytest
import torch

from learner.data.dataset import load_job
from learner.errors import LearnerError
from learner.job.reading import job_from_table
from learner.lab import Script
from learner.lab.run import peer_samples
from learner.lab.scripts.owners import open_owners
from learner.training.assembly import many_peers, one_peer

STEPS = 5
TRAINING = {"rounds": 4, "local_steps": STEPS}


@pytest.fixture(params=["one peer", "many peers", "script"])
def trainer(request, script_file):
    name = "script" if request.param == "script" else "linear"
    table = {"model": {"name": name}, "partition": {"parts": 1 if name == "script" else 3}}
    job = job_from_table(table | {"algorithm": "dpsgd", "training": TRAINING}, source="test")
    if request.param == "script":
        script = Script(script_file.name, directory=str(script_file.parent))
        with open_owners(script, job, lambda proposal: job) as owners:
            yield owners.trainers[0]
        return
    dataset = load_job(job)
    if request.param == "one peer":
        yield one_peer(job, dataset, 0)
    else:
        yield many_peers(job, dataset, peer_samples(job, dataset))[0]


def test_the_steps_of_a_round_count_down_one_by_one(trainer):
    for round in (1, 2):
        trainer.begin(round)
        counts = []
        while trainer.steps_left and len(counts) <= STEPS:
            counts.append((trainer.steps_done, trainer.steps_left))
            trainer.run(1)
        assert counts == [(done, STEPS - done) for done in range(STEPS)]
        assert trainer.steps_done == trainer.round_steps == STEPS
        assert trainer.losses_so_far().shape == (len(trainer),)
        progress = trainer.take_progress()
        assert progress.steps == STEPS
        assert progress.losses.isfinite().all()
        assert trainer.take_progress().steps == 0


def test_no_steps_change_nothing(trainer):
    before = trainer.x.clone()
    trainer.begin(1, rests=True)
    assert trainer.steps_left == 0
    trainer.run(STEPS)
    trainer.begin(2)
    trainer.run(0)
    assert torch.equal(trainer.x, before)
    assert trainer.steps_left == STEPS


def test_steps_go_on_from_a_copy_of_what_was_put(trainer):
    assert trainer.x.shape == (len(trainer), trainer.layout.dimension)
    assert len(trainer.samples) == len(trainer)
    before = trainer.x.clone()
    values = torch.full((len(trainer), 3), 5.0)
    trainer.put(values, (slice(2, 5),))
    values.zero_()
    before[:, 2:5] = 5.0
    assert torch.equal(trainer.x, before)
    trainer.begin(1)
    trainer.run(trainer.steps_left)
    assert not torch.equal(trainer.x, before)
    assert (trainer.x[:, 2:5] > 4).all()


def test_a_state_restores_the_model_and_a_broken_one_is_noticed(trainer):
    trainer.begin(1)
    trainer.run(trainer.steps_left)
    state = trainer.state()
    saved = trainer.x.clone()
    trainer.check()
    trainer.put(torch.full_like(saved, torch.nan))
    with pytest.raises(LearnerError) as raised:
        trainer.check()
    assert raised.value.kind == "model"
    trainer.restore(state)
    assert torch.equal(trainer.x, saved)
    with pytest.raises(LearnerError) as raised:
        trainer.restore(state | {"x": saved[:, 1:]})
    assert raised.value.kind == "checkpoint"
