"""Every combination that a job may have trains, and short messages keep the mean of all models."""

import pytest
import torch

from learner.job.algorithms import ALGORITHMS, TRAITS
from learner.job.combinations import FEATURES
from learner.job.reading import job_from_table
from learner.lab import Liars, run
from learner.lab.conditions import Conditions
from learner.lab.rounds import Lockstep
from learner.lab.weights import Weights
from learner.schema import SchemaError

IN_LOCKSTEP = {k: v for k, v in FEATURES.items() if k not in ("`async`", "own scripts")}


def with_algorithm(name, settings):
    return {**settings, "algorithm": {"name": name, **settings.get("algorithm", {})}}


def allowed():
    for name in ALGORITHMS:
        for feature, settings in IN_LOCKSTEP.items():
            try:
                job_from_table(with_algorithm(name, settings), source="")
            except SchemaError:
                continue
            if TRAITS[name].sync:
                yield name, feature


@pytest.mark.parametrize(("name", "feature"), [*allowed()])
def test_an_allowed_combination_trains(make_job, name, feature):
    settings = IN_LOCKSTEP[feature]
    gossip = {"topology": "complete", **settings.get("gossip", {})}
    job = make_job(**{**with_algorithm(name, settings), "gossip": gossip})
    liars = Liars("SignFlipping", peers=(0,)) if job.robust.active else Liars()
    work = (4.0, *[2.0] * (job.partition.parts - 1)) if job.training.round_s else ()
    outcome = run(job, liars=liars, conditions=Conditions(work=work))
    last = outcome.rounds[-1]  # which raises if a model diverges
    assert last.distance is not None
    assert last.distance < 1


@pytest.mark.parametrize("feature", ["`int8`", "`topk`", "sparse", "fragments"])
@pytest.mark.parametrize("name", ["consensus", "dpsgd", "gossip-nesterov"])
def test_the_mean_of_all_models_stays_whatever_a_message_loses(make_job, data_of, name, feature):
    still = {"lr": 0.0}
    message = {"wire": "sparse"} if feature == "sparse" else IN_LOCKSTEP[feature]["gossip"]
    gossip = {"topology": "ring", **message}
    job = make_job(algorithm=name, optimizer=still, gossip=gossip, training={"rounds": 30})
    dataset, parts = data_of(job)
    weights = Weights(job, len(parts))
    peers = Lockstep(job, dataset, parts, weights=weights, conditions=Conditions())
    (group,) = peers.peer_batches
    group.trainer.put(torch.randn(group.x.shape, generator=torch.Generator().manual_seed(1)))
    mean, spread = peers.x.mean(0), float(peers.x.std(0).sum())
    for _ in range(30):
        peers.step()
    torch.testing.assert_close(peers.x.mean(0), mean, rtol=1e-4, atol=1e-4)
    assert float(peers.x.std(0).sum()) < spread / 2
