"""Asynchronous peers in simulated time: steps over edges, slow peers."""

import pytest
import torch

from learner.lab.clock import Asynchronous
from learner.lab.weights import Weights

ASYNC = {"mode": "async", "rounds": 20}


@pytest.fixture
def asynchronous(data_of):
    """Peers before their first round: asynchronous(job, work)."""

    def make(job, work=()):
        dataset, parts = data_of(job)
        return Asynchronous(job, dataset, parts, weights=Weights(job, len(parts)), work=work)

    return make


def test_two_peers_by_hand(make_values, asynchronous):
    """Both exchange their first messages after round 1, and add their steps in round 2."""
    peers = asynchronous(make_values([0.0, 8.0], topology="complete", training=ASYNC))
    peers.step()
    assert peers.x.flatten().tolist() == [0, 8]
    peers.step()
    assert peers.x.flatten().tolist() == [4, 4]
    assert peers.completed == [2, 2]
    assert peers.staleness == [0, 0]


def test_a_slow_peer_takes_part_once_in_each_of_its_rounds(make_values, asynchronous):
    """Its step waits until it ends its round, but the others go on."""
    peers = asynchronous(make_values([0.0, 0.0, 12.0], topology="complete", training=ASYNC),
                         work=[1.0, 1.0, 3.0])  # fmt: skip
    seen = []
    for _ in range(6):
        peers.step()
        seen.append(peers.x.flatten().tolist())
    assert seen[2] == [0, 0, 12]
    assert seen[3] == [4, 4, 12]  # each has added (12 − 0) / 3
    assert seen[5] == pytest.approx([4, 4, 4])
    assert peers.completed == [6, 6, 2]


def test_a_peer_ten_times_slower_does_not_delay_the_others(make_job, asynchronous):
    job = make_job(training=ASYNC, gossip={"topology": "complete"})
    peers = asynchronous(job, work=[1.0] * 5 + [10.0])
    for _ in range(20):
        peers.step()
    assert peers.completed == [20] * 5 + [2]
    assert all(loss is not None for loss in peers.losses)
    assert all(seen.accuracy > 0.6 for seen in peers.evaluate())


def test_fast_peers_do_several_rounds_in_a_unit_of_time(make_values, asynchronous):
    peers = asynchronous(make_values([1.0, 2.0, 3.0], training=ASYNC), work=[0.25, 0.5, 1.0])
    for _ in range(3):
        peers.step()
    assert peers.completed == [12, 6, 3]


def test_over_a_one_way_edge_only_the_receiver_gets_a_step(make_values, asynchronous):
    job = make_values(
        [0.0, 8.0], training=ASYNC, gossip={"topology": "static", "edges": ["1 -> 0 0.25"]}
    )
    peers = asynchronous(job)
    for _ in range(3):
        peers.step()
    assert peers.x.flatten().tolist() == [2, 8]


def test_asynchronous_peers_reach_consensus(make_values, asynchronous):
    start = [float(number) for number in range(8)]
    for topology in ("expander", "one-peer-exponential", "base-k"):
        peers = asynchronous(make_values(start, topology=topology, training=ASYNC))
        for _ in range(60):
            peers.step()
        assert float(peers.x.max() - peers.x.min()) < 1e-3
        assert 0 < float(peers.x.mean()) < 7
    assert peers.evaluate() == []


@pytest.mark.parametrize("name", ["qg-dsgdm", "gossip-learning", "noloco", "gradient-gossip"])
def test_asynchronous_runs_are_deterministic(make_job, asynchronous, name):
    job = make_job(algorithm=name, training=ASYNC)
    runs = []
    for _ in range(2):
        peers = asynchronous(job, [1.0, 0.6, 1.7, 1.0, 2.0, 1.0])
        for _ in range(4):
            peers.step()
        runs.append(peers.x)
    assert torch.equal(*runs)
    assert peers.vectors_sent == len(peers.peers[0].exchanged)
    assert peers.present == list(range(6))


@pytest.mark.parametrize("name", ["dpsgd", "ad-psgd", "qg-dsgdm"])
def test_the_sum_of_all_models_is_preserved_with_a_slow_peer(make_job, asynchronous, name):
    job = make_job(algorithm=name, optimizer={"lr": 0.0}, training={"mode": "async"})
    peers = asynchronous(job, work=[5.0, 1, 1, 1, 1, 1])
    for number, peer in enumerate(peers.peers):
        seed = torch.Generator().manual_seed(number)
        peer.trainer.put(torch.randn(peer.x.shape, generator=seed))
    start = peers.x.clone()
    for _ in range(60):
        peers.step()
    steps = [step for of_one in peers._pending for step in of_one.values()]
    pending = sum(step.weight * (step.other_message - step.own_message) for step in steps)
    torch.testing.assert_close(peers.x.sum(0) + pending, start.sum(0), rtol=1e-4, atol=1e-4)
    assert float((peers.x - peers.x.mean(0)).norm()) < 0.01 * float(start.norm())


@pytest.mark.parametrize("name", ["noloco", "gossip-learning", "gossip-nesterov"])
def test_every_algorithm_learns(make_job, asynchronous, name):
    """What a round makes anew is averaged as it was sent: only models have lasting differences."""
    job = make_job(algorithm=name, training=ASYNC, gossip={"topology": "complete"})
    peers = asynchronous(job, work=[1.0] * 5 + [3.0])
    for _ in range(20):
        peers.step()
    assert all(seen.accuracy > 0.6 for seen in peers.evaluate())
