"""The laboratory's mixing matrices compared with networkx, the daemon's rows, and brute force."""

import numpy
import pytest
import torch

from learner.job.settings import TOPOLOGIES, Gossip, Job
from learner.lab import weights as weights_module
from learner.lab.weights import NoMixing, Round, Weights
from overlay.topology.mixing_graph import Choice, graph
from overlay.topology.mixing_matrix import mixing_matrix, mixing_row
from overlay.topology.rings import Rings

NAMED = [name for name in TOPOLOGIES if name != "static"]
RULES = ["metropolis", "uniform"]


def order_on_the_ring(count):
    """The peers as the named graphs number them."""
    ring = Rings("", 1)
    for number in range(count):
        ring.add(str(number))
    return [int(name) for name in ring.order(lambda name: True)]


def from_networkx(choice, count, step, rule):
    """W float64 [n, n] of the overlay's analysis, rows and columns by the peers' numbers."""
    made = graph(choice, count, step)
    given = any("weight" in edge for _, _, edge in made.edges(data=True))
    w = mixing_matrix(made, "explicit" if given else rule)
    if choice.name == "expander":
        return w
    order = order_on_the_ring(count)
    by_number = numpy.empty_like(w)
    by_number[numpy.ix_(order, order)] = w
    return by_number


def brute_force(made, x):
    """W @ x by its rows, float64."""
    rows = [
        made.own[receiver] * x[receiver] + sum(weight * x[sender] for sender, weight in row.items())
        for receiver, row in enumerate(made.rows)
    ]
    return torch.stack(rows)


def random_models(count, dimension=3):
    return torch.randn(count, dimension, generator=torch.Generator().manual_seed(4)).double()


@pytest.mark.parametrize("rule", RULES)
@pytest.mark.parametrize("name", NAMED)
def test_the_matrices_equal_those_of_networkx(make_job, name, rule):
    for count in (2, 7, 12):
        weights = Weights(make_job(gossip={"topology": name, "mixing": rule, "degree": 4}), count)
        choice = Choice(name, 4)
        for step in range(weights.period):
            expected = from_networkx(choice, count, step, rule)
            made = weights.at(step + 1).matrix.to_dense()
            numpy.testing.assert_allclose(made.numpy(), expected, atol=1e-7)


@pytest.mark.parametrize("rule", [*RULES, "push"])
@pytest.mark.parametrize("name", NAMED)
def test_a_row_equals_the_daemons(make_job, name, rule):
    algorithm = "sgp" if rule == "push" else "dpsgd"
    gossip = {"topology": name, "mixing": "uniform" if rule == "push" else rule}
    job = make_job(algorithm=algorithm, gossip=gossip)
    weights = Weights(job, 9)
    for number in range(1, weights.period + 1):
        made = weights.at(number)
        given = [weights._topology.row(str(peer), number - 1) for peer in range(9)]
        receivers = [sum(str(peer) in row for row in given) for peer in range(9)]
        for peer, row in enumerate(given):
            own = receivers[peer] if rule == "push" else len(row)
            degrees = {other: receivers[int(other)] for other in row}
            own_weight, others = mixing_row(rule, own, degrees, row)
            assert made.own[peer] == pytest.approx(own_weight, abs=1e-12)
            assert made.rows[peer] == pytest.approx({int(o): w for o, w in others.items()})


@pytest.mark.parametrize("name", NAMED)
def test_the_matrix_equals_its_rows(make_job, name):
    weights, x = Weights(make_job(gossip={"topology": name}), 11), random_models(11)
    for number in range(1, weights.period + 1):
        made = weights.at(number)
        torch.testing.assert_close(
            made.matrix.double() @ x, brute_force(made, x), rtol=0, atol=1e-6
        )


@pytest.mark.parametrize("name", NAMED)
def test_sparse_and_dense_matrices_give_equal_products(make_job, monkeypatch, name):
    job, x = make_job(gossip={"topology": name}), random_models(20).float()
    dense = Weights(job, 20).at(1).matrix
    monkeypatch.setattr(weights_module, "DENSE_PEERS", 0)
    monkeypatch.setattr(weights_module, "SPARSE_DENSITY", 2.0)
    sparse = Weights(job, 20).at(1).matrix
    assert (dense.layout, sparse.layout) == (torch.strided, torch.sparse_csr)
    torch.testing.assert_close(sparse @ x, dense @ x, rtol=0, atol=1e-6)


def test_large_matrices_with_few_entries_are_sparse(make_job):
    assert Weights(make_job(), 300).at(1).matrix.layout == torch.sparse_csr
    assert Weights(make_job(), 200).at(1).matrix.layout == torch.strided
    assert Weights(make_job(gossip={"topology": "complete"}), 260).at(1).matrix.shape == (260, 260)


@pytest.mark.parametrize("name", NAMED)
def test_push_sum_columns_sum_to_one_after_lost_exchanges(make_job, name):
    weights = Weights(make_job(algorithm="sgp", gossip={"topology": name}), 10)
    for number in range(1, weights.period + 1):
        made = weights.at(number)
        lost = {
            (receiver, sender)
            for receiver, row in enumerate(made.rows)
            for sender in row
            if sender < 5
        }
        for round in (made, made.without(lost, push=True)):
            columns = round.matrix.to_dense().sum(0)
            torch.testing.assert_close(columns, torch.ones(10), rtol=0, atol=1e-6)


def test_the_weight_of_a_failed_exchange_is_added_to_the_own_weight():
    before = Round([{1: 0.25}, {0: 0.5}], [0.75, 0.5])
    after = before.without({(0, 1)})
    assert (after.rows, after.own) == ([{}, {0: 0.5}], [1.0, 0.5])
    assert before.rows == [{1: 0.25}, {0: 0.5}]
    assert before.without(set()) is before


def test_explicit_weights_and_directed_edges_are_used(make_job):
    edges = ["0 1 0.25", "1 -> 2 0.5", "2 3 0.125"]
    weights = Weights(make_job(gossip={"topology": "static", "edges": edges}), 4)
    expected = [
        [0.75, 0.25, 0, 0],
        [0.25, 0.75, 0, 0],
        [0, 0.5, 0.375, 0.125],
        [0, 0, 0.125, 0.875],
    ]
    torch.testing.assert_close(weights.at(5).matrix, torch.tensor(expected))
    assert [weights.links(peer) for peer in range(4)] == [[1], [0, 2], [1, 3], [2]]


@pytest.mark.parametrize("name", NAMED)
def test_after_churn_the_graph_equals_that_of_the_remaining_peers(make_job, name):
    job, stay = make_job(gossip={"topology": name}), [1, 2, 4, 5, 6, 8]
    weights = Weights(job, 9)
    weights.at(1)
    weights.set_present(stay)
    alone = Weights(job, 6, names=[str(peer) for peer in stay])
    assert weights.period == alone.period
    for number in range(1, alone.period + 1):
        kept = weights.at(number).matrix.to_dense()
        assert torch.equal(kept[stay][:, stay], alone.at(number).matrix.to_dense())
        gone = [0, 3, 7]
        assert torch.equal(kept[gone], torch.eye(9)[gone])
    weights.set_present(range(9))
    assert torch.equal(weights.at(1).matrix, Weights(job, 9).at(1).matrix)


@pytest.mark.parametrize("name", NAMED)
def test_matrices_repeat_after_a_period_and_links_cover_all_of_it(make_job, name):
    weights = Weights(make_job(gossip={"topology": name}), 8)
    numbers = range(1, weights.period + 1)
    assert all(weights.at(number) is weights.at(number + weights.period) for number in numbers)
    for peer in range(8):
        takes = {other for number in numbers for other in weights.at(number).rows[peer]}
        sender = {
            other for number in numbers for other in range(8)
            if peer in weights.at(number).rows[other]
        }  # fmt: skip
        assert set(weights.links(peer)) == takes | sender


def test_the_graph_depends_on_the_network_id_and_the_names(make_job):
    job = make_job()
    first = Weights(job, 8).at(1).rows
    assert Weights(job, 8).at(1).rows == first
    assert Weights(job, 8, seed="another").at(1).rows != first
    assert Weights(job, 8, names=list("abcdefgh")).at(1).rows != first


def test_no_mixing_is_the_identity_matrix():
    identity = NoMixing(3)
    identity.set_present([0])
    assert torch.equal(identity.at(7).matrix, torch.eye(3))
    assert identity.links(1) == []


def test_an_unknown_topology_is_refused():
    with pytest.raises(ValueError, match="unknown topology 'mobius'"):
        Weights(Job(gossip=Gossip("mobius")), 4)
