"""Federated averaging compared with a direct implementation of FedAvg; void rounds, drop-outs."""

import pytest
import torch

from learner.errors import LearnerError
from learner.lab import federated
from learner.lab.federated import Federated, Federation
from learner.lab.run import run
from learner.training import assembly


@pytest.fixture
def server(data_of):
    """A server and its clients: server(job, share=…, dropout=…, threshold=…)."""

    def make(job, **how):
        return Federated(job, *data_of(job), federation=Federation(**how))

    return make


@pytest.fixture
def skewed(make_job):
    """Clients of unequal size."""
    return make_job(
        partition={"kind": "quantity", "alpha": 1.0}, optimizer={"lr": 0.1, "momentum": 0.9}
    )


def by_hand(job, dataset, parts, rounds):
    """McMahan et al., Algorithm 1, with all clients."""
    clients = [
        assembly.one_peer_on(job, dataset.only(part), peer) for peer, part in enumerate(parts)
    ]
    model, samples = clients[0].x[0].clone(), torch.tensor([float(len(part)) for part in parts])
    for _ in range(rounds):
        for client in clients:
            client.put(model[None])
            client.reset_optimizer()
            client.run(client.round_steps)
        model = sum(n * c.x[0] for n, c in zip(samples, clients, strict=True)) / samples.sum()
    return model


@pytest.mark.parametrize("stacked", [True, False])
def test_federated_averaging_equals_fedavg(skewed, server, data_of, monkeypatch, stacked):
    if not stacked:
        monkeypatch.setattr(
            federated,
            "many_peers",
            lambda *given, device: assembly.many_peers(*given, singly=True),
        )
    peers = server(skewed)
    for _ in range(4):
        peers.step()
    assert len(peers._trainers) == (1 if stacked else 6)
    expected = by_hand(skewed, *data_of(skewed), 4)
    torch.testing.assert_close(peers.model[0], expected, rtol=1e-5, atol=1e-6)
    assert (peers.present, peers.vectors_sent, peers.void) == ([0], 1, 0)
    assert len(peers.evaluate()) == len(peers.losses) == 1


def test_a_round_with_too_few_answers_is_void(make_job, server):
    peers = server(make_job(), dropout=0.5, threshold=4)
    voids = []
    for _ in range(12):
        before, void = peers.model.clone(), peers.void
        peers.step()
        voids.append(peers.void > void)
        assert torch.equal(peers.model, before) == voids[-1]
    assert 0 < sum(voids) == peers.void < 12
    assert peers.round == 12


def test_without_answers_the_model_does_not_change(make_job, server):
    peers = server(make_job(), dropout=1.0)
    before = peers.model.clone()
    peers.step()
    assert peers.void == 1
    assert torch.equal(peers.model, before)
    assert peers.losses == [None]


def test_each_round_selects_a_random_fraction_of_the_clients(make_job, server):
    peers = server(make_job(), share=0.5)
    asked = [tuple(peers._answers()) for _ in range(20)]
    assert {len(clients) for clients in asked} == {3}
    assert len(set(asked)) > 5
    assert {client for clients in asked for client in clients} == set(range(6))
    assert len(server(make_job(), share=0.0)._answers()) == 1


def test_some_of_the_selected_clients_drop_out(make_job, server):
    peers = server(make_job(partition={"parts": 10}), dropout=0.3)
    answers = [len(peers._answers()) for _ in range(100)]
    assert sum(answers) / 100 == pytest.approx(7, abs=0.5)


def test_only_the_answers_are_averaged(make_job, server, data_of):
    job = make_job()
    peers = server(job, share=0.5)
    chosen = server(job, share=0.5)._answers()
    peers.step()
    dataset, parts = data_of(job)
    clients = [assembly.one_peer_on(job, dataset.only(parts[client]), client) for client in chosen]
    for client in clients:
        client.run(2)
    worth = [len(parts[client]) / sum(len(parts[c]) for c in chosen) for client in chosen]
    expected = sum(w * client.x for w, client in zip(worth, clients, strict=True))
    torch.testing.assert_close(peers.model, expected, rtol=1e-5, atol=1e-6)
    losses = [float(client.take_progress().losses[0]) for client in clients]
    assert peers.losses == [pytest.approx(sum(losses) / 3, rel=1e-4)]


def test_a_threshold_that_no_round_can_reach_is_refused(make_job, server):
    with pytest.raises(LearnerError, match=r"3 of 6 clients are selected .* so 4 can never answer"):
        server(make_job(), share=0.5, threshold=4)


def test_federated_averaging_needs_training_data(make_values):
    with pytest.raises(LearnerError, match="nothing to train on"):
        run(make_values([1.0, 2.0]), kind="federated")
