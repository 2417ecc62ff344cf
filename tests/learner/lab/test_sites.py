"""Each record counts the same in the laboratory, whatever the sizes of the peers."""

import pytest
import torch

from learner.job.algorithms import TRAITS
from learner.lab import Conditions, Liars, Weights
from learner.lab.clock import Asynchronous
from learner.lab.federated import Federated, Federation
from learner.lab.rounds import Lockstep
from learner.lab.run import build
from learner.training.trainer import Trainer

SIZES = [60, 3, 12, 3, 6, 3]
SHARES = torch.tensor(SIZES) / sum(SIZES)
PARTS = torch.arange(sum(SIZES)).split(SIZES)
STILL = {"lr": 0.0}


@pytest.fixture
def peers_of(make_job, data_of):
    """Peers of very different sizes."""

    def make(name="dpsgd", conditions=Conditions(), liars=Liars(), **changes):  # noqa: B008
        job = make_job(algorithm={"name": name, "weighting": "samples"}, **changes)
        dataset, weights = data_of(job)[0], Weights(job, len(SIZES), extra_neighbours=liars.each)
        if job.training.mode == "async":
            return Asynchronous(job, dataset, PARTS, weights=weights, work=[1, 2, 1, 1, 3, 1])
        return Lockstep(job, dataset, PARTS, weights=weights, conditions=conditions, liars=liars)

    return make


def scattered(algorithms):
    """Give each peer another model. Returns their mean, weighted by records."""
    generator = torch.Generator().manual_seed(1)
    for algorithm in algorithms:
        algorithm.trainer.put(torch.randn(algorithm.x.shape, generator=generator))
    return SHARES @ torch.cat([algorithm.x for algorithm in algorithms])


def after(peers, rounds):
    for _ in range(rounds):
        peers.step()
    return peers.x


def test_a_complete_graph_is_federated_averaging(peers_of, make_job, data_of):
    job = make_job()
    server = Federated(job, data_of(job)[0], PARTS, federation=Federation())
    models = after(peers_of(gossip={"topology": "complete"}), 4)
    torch.testing.assert_close(models, after(server, 4).expand(6, -1))


@pytest.mark.parametrize("topology", ["ring", "star", "base-k"])
def test_equal_sizes_give_the_weights_of_the_graph(make_job, topology):
    weights = Weights(make_job(gossip={"topology": topology}), 6)
    equal = weights.at(1).matrix
    weights.set_sizes(dict.fromkeys(range(6), 77))
    torch.testing.assert_close(weights.at(1).matrix, equal)


@pytest.mark.parametrize(
    ("gossip", "conditions"),
    [
        ({}, {}),
        ({"topology": "base-k", "degree": 1}, {}),
        ({"topology": "complete"}, {"loss": 0.3, "miss": 0.2}),
        ({"topology": "complete"}, {"slow": (0,), "slow_rounds": 2}),
        ({"topology": "complete"}, {"slow": (1,), "slow_rounds": 2}),
        ({"topology": "complete", "wire": "int8"}, {}),
        ({"topology": "complete", "wire": "topk", "fraction": 0.25}, {}),
        ({"topology": "complete", "fragments": 2}, {}),
    ],
)
def test_the_models_approach_their_weighted_mean_which_stays(peers_of, gossip, conditions):
    peers = peers_of(optimizer=STILL, gossip=gossip, conditions=Conditions(**conditions))
    mean = scattered(peers.peer_batches)
    spread = float((peers.x - mean).norm())
    models = after(peers, 30)
    torch.testing.assert_close(SHARES @ models, mean, rtol=1e-4, atol=1e-4)
    assert float((models - mean).norm()) < spread / 3


def test_async_peers_agree_on_the_weighted_mean(peers_of):
    peers = peers_of(optimizer=STILL, gossip={"topology": "complete"}, training={"mode": "async"})
    mean = scattered(peers.peers)
    torch.testing.assert_close(after(peers, 45), mean.expand(6, -1), rtol=0, atol=0.01)


@pytest.mark.parametrize(
    "gossip", [{}, {"topology": "static", "edges": ["0 1", "1 2", "2 3", "3 4", "2 5"]}]
)
def test_the_merge_gives_all_the_weighted_mean(peers_of, gossip):
    peers = peers_of(gossip=gossip)
    mean = scattered(peers.peer_batches)
    peers.merge()
    torch.testing.assert_close(peers.x, mean.expand(6, -1))


@pytest.mark.parametrize(
    "name",
    [
        name
        for name, traits in TRAITS.items()
        if traits.sync and name not in ("consensus", "gossip-learning")
    ],
)
def test_each_algorithm_finds_the_optimum_of_all_records(make_job, data_of, name):
    """One large site has one class, and two small ones the other."""

    def job_of(name, weighting):
        lr = 0.03 if name in ("gtadam", "gt-nsgdm") else 0.15  # their steps have a fixed length
        return make_job(
            algorithm={"name": name, "weighting": weighting},
            optimizer={"lr": lr, "weight_decay": 0.5},
            training={"rounds": 100, "local_steps": 1, "batch_size": 100},
            gossip={"topology": "complete"},
        )

    def trained(job, parts):
        weights = Weights(job, len(parts))
        peers = Lockstep(job, dataset, parts, weights=weights, conditions=Conditions())
        return after(peers, 100)[0]

    dataset = data_of(make_job())[0]
    ones, zeros = (torch.nonzero(dataset.y_train == label).flatten() for label in (1, 0))
    parts = [ones[:40], *zeros[:10].split(5)]
    pooled = trained(job_of("dpsgd", "equal"), [torch.cat(parts)])
    assert float((trained(job_of(name, "samples"), parts) - pooled).norm() / pooled.norm()) < 0.1


@pytest.fixture
def told(monkeypatch):
    """What trainers are told of all sites, without repetitions."""
    found, use_sites = {}, Trainer.use_sites

    def record(trainer, records, count):
        found[records, count] = None
        use_sites(trainer, records, count)

    monkeypatch.setattr(Trainer, "use_sites", record)
    return found


def test_a_peer_counts_from_its_first_round_to_the_end(peers_of, told):
    after(peers_of(conditions=Conditions(absent=(2,), joins=((2, 2),), leaves=((3, 0),))), 4)
    assert [*told] == [(75, 5), (87, 6)]


@pytest.mark.parametrize("kind", ["gossip", "federated", "local", "centralized"])
def test_peers_that_train_alone_know_no_other_sites(make_job, told, kind):
    peers = build(make_job(algorithm={"weighting": "samples"}), kind=kind)
    peers.step()
    is_alone = kind in ("local", "centralized")
    assert [*told] == ([] if is_alone else [(len(peers.dataset.y_train), 6)])


@pytest.mark.parametrize(
    ("liars", "sites"),
    [({"peers": (1,)}, (24 + 24 + 12 + 3 + 6 + 3, 6)), ({"each": 1}, (24 + 27 + 24, 7))],
)
def test_against_a_robust_rule_liars_claim_all_they_can(peers_of, told, liars, sites):
    """No site counts more than four times the median site, which has 6 records."""
    how = {"robust": {"liars": 1}, "gossip": {"topology": "complete"}}
    after(peers_of(liars=Liars("SignFlipping", **liars), **how), 2)
    assert [*told] == [sites]
