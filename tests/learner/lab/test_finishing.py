"""An algorithm's call after the last round, in the laboratory and in one learner."""

import dataclasses

import pytest
import torch

from learner.job.settings import Algorithm
from learner.lab.run import run
from learner.protocol import messages

CODE = "tests.own_code"


def ask(learner, command):
    return learner.answer(command, bytearray())[0]


def model(learner):
    return learner._session._trainer.x.clone()


@pytest.mark.parametrize("mode", ["sync", "async"])
def test_the_call_comes_once_and_its_result_is_measured(make_job, mode):
    training = {"mode": mode, "rounds": 3}
    plain, found = (
        run(make_job(algorithm=f"{CODE}:{name}", training=training))
        for name in ("Older", "Shifting")
    )
    assert torch.equal(found.models, plain.models + 3 * (plain.models > 0))
    assert [one.round for one in found.rounds] == [one.round for one in plain.rounds]
    assert found.test_loss != plain.test_loss


def test_the_merge_follows_the_call(make_job):
    plain = run(make_job(algorithm=f"{CODE}:Shifting", training={"rounds": 1})).models
    job = make_job(algorithm=f"{CODE}:Shifting", training={"rounds": 1, "merge": "end"})
    torch.testing.assert_close(run(job).models, plain.mean(0).expand_as(plain))


def test_a_call_that_spoils_the_models_is_the_runs_error(make_job):
    found = run(make_job(algorithm=f"{CODE}:Overflowing", training={"rounds": 1}))
    assert "not finite" in found.error
    assert torch.isfinite(found.models).all()


def test_a_restart_neither_loses_nor_repeats_the_call(ready, small_job):
    job = dataclasses.replace(small_job, algorithm=Algorithm(f"{CODE}:Shifting"))
    learner = ready(job)
    assert not ask(learner, messages.Finish()).was_called  # it has trained no round
    for round in (1, 2):  # the second one continues a finished run
        ask(learner, messages.RunLocal(round))
        ask(learner, messages.Mix.of_whole(round, 1.0, ()))
        before = model(learner)
        for is_first in (True, False):
            ask(learner, messages.SaveCheckpoint())
            learner = ready(job, resume=True)
            assert ask(learner, messages.Finish()).was_called == is_first
            assert torch.equal(model(learner), before + round * (before > 0))
