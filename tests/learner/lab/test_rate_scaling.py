"""`optimizer.scaling`: the learning rate follows the number of peers that train."""

import dataclasses

import pytest
import torch

from learner.job.reading import job_from_table
from learner.job.settings import Optimizer
from learner.lab.run import run
from learner.protocol import messages
from learner.schema import SchemaError


@pytest.mark.parametrize(
    ("kind", "algorithm", "scaling", "factor"),
    [
        ("gossip", "dpsgd", "linear", 4),
        ("gossip", "gt", "sqrt", 2),
        ("federated", "dpsgd", "sqrt", 2),
        ("centralized", "dpsgd", "linear", 4),
        ("local", "dpsgd", "linear", 1),
    ],
)
def test_four_peers_train_as_with_the_larger_rate(make_job, kind, algorithm, scaling, factor):
    """The penalty is so large that the rate limits it."""
    job = {"algorithm": algorithm, "partition": {"parts": 4}, "training": {"rounds": 2}}
    found, expected = (
        run(make_job(optimizer={"penalty": 1e6, **optimizer}, **job), kind=kind).models
        for optimizer in ({"lr": 0.01, "scaling": scaling}, {"lr": 0.01 * factor})
    )
    torch.testing.assert_close(found, expected)


def test_the_rate_follows_a_new_peer_and_outlasts_a_restart(ready, small_job):
    job = dataclasses.replace(small_job, optimizer=Optimizer(lr=0.01, scaling="linear"))
    learner = ready(job)
    for round, sites in ((1, 2), (2, 3)):
        learner.answer(messages.RunLocal(round, records=512 * sites, sites=sites), bytearray())
        assert learner._session._trainer.lr == pytest.approx(0.01 * sites)
        learner.answer(messages.Mix.of_whole(round, 1.0, ()), bytearray())
    learner.answer(messages.SaveCheckpoint(), bytearray())
    assert ready(job, resume=True)._session._trainer.lr == pytest.approx(0.03)


@pytest.mark.parametrize(
    ("table", "reason"),
    [
        ({"model": {"name": "script"}, "data": {"source": "none"}}, "script's own optimizer"),
        ({"privacy": {"mechanism": "records"}}, "private here"),
        ({"algorithm": "consensus"}, "no learning rate"),
    ],
)
def test_it_is_refused_where_it_cannot_apply(table, reason):
    with pytest.raises(SchemaError, match=rf"optimizer\.scaling.*{reason}"):
        job_from_table({**table, "optimizer": {"scaling": "sqrt"}}, source="test")


def test_only_a_job_that_uses_it_has_it_in_its_text(small_job):
    assert "scaling" not in small_job.to_json()
    scaled = dataclasses.replace(small_job, optimizer=Optimizer(scaling="sqrt"))
    assert "scaling" in scaled.to_json()
