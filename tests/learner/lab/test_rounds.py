"""Synchronous peers: W @ X, churn, and equal results for stacked and separate peers."""

import pytest
import torch

from learner.errors import LearnerError
from learner.job.algorithms import ALGORITHMS, TRAITS
from learner.lab import rounds
from learner.lab.conditions import Conditions
from learner.lab.rounds import Lockstep
from learner.lab.weights import NoMixing, Weights
from learner.training import assembly

STARTS = [float(number**2 % 23) for number in range(12)]
ONE_WAY = ("exponential", "one-peer-exponential")


@pytest.fixture
def lockstep(data_of):
    """Peers before their first round: lockstep(job, conditions, x=models to begin with)."""

    def make(job, conditions=None, *, x=None):
        dataset, parts = data_of(job)
        conditions = conditions or Conditions()
        peers = Lockstep(
            job, dataset, parts, weights=Weights(job, len(parts)), conditions=conditions
        )
        if x is not None:
            start = 0
            for group in peers.peer_batches:
                group.trainer.put(x[start : start + len(group.trainer)])
                start += len(group.trainer)
        return peers

    return make


def play(peers, count):
    for _ in range(count):
        peers.step()
    return peers


def different_models(peers, seed=8):
    return torch.randn(peers.x.shape, generator=torch.Generator().manual_seed(seed))


@pytest.mark.parametrize(
    "name", ["expander", "complete", "ring", "star", "torus", "random-regular", "erdos-renyi",
             *ONE_WAY, "base-k", "random-matching"],
)  # fmt: skip
def test_consensus_on_a_graph_equals_w_times_x(make_values, lockstep, name):
    job = make_values(STARTS, topology=name)
    peers, weights = lockstep(job), Weights(job, len(STARTS))
    expected = torch.tensor(STARTS, dtype=torch.float64)[:, None]
    for number in range(1, 9):
        peers.step()
        expected = weights.at(number).matrix.to_dense().double() @ expected
        torch.testing.assert_close(peers.x.double(), expected, rtol=1e-5, atol=1e-5)


def test_values_converge_to_their_mean(make_values, lockstep):
    peers = play(lockstep(make_values(STARTS, topology="expander")), 60)
    mean = torch.full((12, 1), sum(STARTS) / 12)
    torch.testing.assert_close(peers.x, mean, rtol=1e-5, atol=1e-5)
    assert peers.evaluate() == []


def test_local_work_and_mixing_equal_a_direct_computation(make_job, lockstep, data_of):
    job = make_job()
    peers = play(lockstep(job), 3)
    dataset, parts = data_of(job)
    alone = [assembly.one_peer_on(job, dataset.only(part), peer) for peer, part in enumerate(parts)]
    w = Weights(job, 6).at(1).matrix
    for _ in range(3):
        for trainer in alone:
            trainer.run(2)
        mixed = w @ torch.cat([trainer.x for trainer in alone])
        for row, trainer in zip(mixed, alone, strict=True):
            trainer.put(row[None])
    torch.testing.assert_close(peers.x, mixed, rtol=1e-5, atol=1e-6)


@pytest.mark.parametrize("name", [name for name in ALGORITHMS if TRAITS[name].sync])
def test_stacked_peers_equal_separate_peers(make_job, lockstep, monkeypatch, name):
    graph = "exponential" if name == "sgp" else "ring"
    job = make_job(algorithm=name, gossip={"topology": graph}, optimizer={"lr": 0.02})
    x = different_models(lockstep(job))
    together = play(lockstep(job, x=x), 5)

    def apart(job, dataset, parts, *, singly, device):
        return assembly.many_peers(job, dataset, parts, singly=True)

    monkeypatch.setattr(rounds, "many_peers", apart)
    singly = play(lockstep(job, x=x), 5)
    assert (len(together.peer_batches), len(singly.peer_batches)) == (1, 6)
    torch.testing.assert_close(singly.x, together.x, rtol=1e-5, atol=1e-5)
    if name != "consensus":  # it learns nothing
        assert singly.losses == pytest.approx(together.losses, rel=1e-4)
    assert together.vectors_sent == len(together.peer_batches[0].exchanged)


@pytest.mark.parametrize("name", ["dpsgd", "qg-dsgdm", "gt", "gtadam", "sgp", "gossip-learning"])
def test_an_absent_peer_does_not_change(make_job, lockstep, name):
    job = make_job(algorithm=name)
    peers = play(lockstep(job, Conditions(leaves=((3, 4),), joins=((8, 4),))), 2)
    before = peers.peer_batches[4].state()
    play(peers, 5)
    after = peers.peer_batches[4].state()
    assert before.keys() == after.keys()
    assert all(torch.equal(before[key], after[key]) for key in before)
    assert peers.present == [0, 1, 2, 3, 5]
    peers.step()
    assert peers.present == list(range(6))
    assert bool(torch.isfinite(peers.x).all())


def test_absent_peers_have_no_influence(make_job, lockstep, data_of):
    job = make_job(gossip={"topology": "complete"})
    peers = play(lockstep(job, Conditions(absent=(0, 5))), 3)
    dataset, parts = data_of(job)
    weights = Weights(job, 6)
    others = Lockstep(job, dataset, parts, weights=weights, conditions=Conditions())
    weights.set_present([1, 2, 3, 4])
    torch.testing.assert_close(play(others, 3).x[1:5], peers.x[1:5], rtol=1e-5, atol=1e-6)


def test_a_joining_peer_averages_its_neighbours_by_samples_and_rounds(make_job, lockstep):
    job = make_job(
        algorithm="consensus",
        partition={"kind": "quantity", "parts": 4, "alpha": 0.5},
        gossip={"topology": "complete"},
    )
    peers = lockstep(job, Conditions(absent=(3,), leaves=((2, 2),), joins=((4, 3),)))
    for number, group in enumerate(peers.peer_batches):
        group.trainer.put(torch.full_like(group.x, float(10**number)))
    samples = [group.trainer.samples[0] for group in peers.peer_batches]
    play(peers, 3)
    before = peers.x.clone()  # peer 2 left after one round
    peers.step()
    worth = torch.tensor([samples[0] * 4.0, samples[1] * 4.0])
    joined = (worth / worth.sum()) @ before[:2]
    expected = torch.stack([before[0], before[1], joined]).mean(0)
    torch.testing.assert_close(peers.x[3], expected, rtol=1e-5, atol=1e-6)
    assert float((joined - before[:2].mean(0)).abs().max()) < 1e-3  # those two had agreed


def test_a_joining_peer_weights_neighbours_by_samples(make_job, lockstep):
    job = make_job(
        algorithm="consensus",
        partition={"kind": "ratios", "parts": 3, "ratios": [[1, 1]] * 3,
                   "fractions": [0.6, 0.2, 0.1]},
        gossip={"topology": "static", "edges": ["0 2", "1 2"]},
    )  # fmt: skip
    peers = lockstep(job, Conditions(absent=(2,), joins=((2, 2),)))
    for number, group in enumerate(peers.peer_batches):
        group.trainer.put(torch.full_like(group.x, float(number)))
    samples = [group.trainer.samples[0] for group in peers.peer_batches]
    peers.step()
    peers.step()
    joined = samples[1] / (samples[0] + samples[1])
    torch.testing.assert_close(peers.x[2], torch.full_like(peers.x[2], (0 + 1 + joined) / 3))


def test_peers_that_join_together_average_only_earlier_peers(make_values, lockstep):
    job = make_values([0.0, 8.0, 100.0, 200.0], topology="complete")
    peers = play(lockstep(job, Conditions(absent=(2, 3), joins=((2, 2), (2, 3)))), 2)
    assert peers.x.flatten().tolist() == pytest.approx([4.0] * 4)


def test_a_peer_that_missed_one_round_keeps_its_model(make_values, lockstep):
    job = make_values([0.0, 6.0, 12.0], topology="complete")
    for back, expected in ((3, 7.0), (4, 6.0)):
        peers = lockstep(job, Conditions(leaves=((2, 2),), joins=((back, 2),)))
        peers.step()
        for group, value in zip(peers.peer_batches, (5.0, 7.0, 9.0), strict=True):
            group.trainer.put(torch.full_like(group.x, value))
        play(peers, back - 1)
        assert peers.x.flatten().tolist() == pytest.approx([expected] * 3)


@pytest.mark.parametrize(
    ("liars", "absent", "expected"),
    [
        # From the median of 1, 2 and 9; then 9 is left out.
        (1, (3,), 2 + (1 - 2) / 4),
        # With its own 1000; then 1 is left out.
        (1, (2, 3), 1000 + (2 - 1000) / 3),
        # From the mean of 1 and 2.
        (0, (2, 3), 1.5),
    ],
)
def test_with_b_liars_a_joining_peer_with_2b_neighbours_keeps_its_model(
    make_values, lockstep, liars, absent, expected
):
    job = make_values([0.0] * 4, topology="complete", robust={"liars": liars, "rule": "nna"})
    peers = play(lockstep(job, Conditions(absent=absent, joins=((2, 3),))), 1)
    for group, value in zip(peers.peer_batches, (1.0, 2.0, 9.0, 1000.0), strict=True):
        group.trainer.put(torch.full_like(group.x, value))
    peers.step()
    assert float(peers.x[3]) == pytest.approx(expected)


def test_a_joining_peer_without_neighbours_keeps_the_initial_model(make_job, data_of):
    job = make_job()
    dataset, parts = data_of(job)
    conditions = Conditions(absent=(1,), joins=((3, 1),))
    peers = Lockstep(job, dataset, parts, weights=NoMixing(6), conditions=conditions)
    trainer = assembly.one_peer_on(job, dataset.only(parts[1]), 1)
    play(peers, 3)
    trainer.run(2)
    assert torch.equal(peers.x[1], trainer.x[0])


CHURN = Conditions(absent=(5,), leaves=((3, 0), (6, 2)), joins=((4, 5), (9, 0)))
MESSY = Conditions(miss=0.2, loss=0.2)


@pytest.mark.parametrize("name", ["gt", "gt-atc", "gtadam"])
@pytest.mark.parametrize("conditions", [CHURN, MESSY], ids=["churn", "losses"])
def test_the_trackers_sum_to_the_gradients_of_the_present_peers(
    make_job, lockstep, name, conditions
):
    peers = lockstep(make_job(algorithm=name, gossip={"topology": "expander"}), conditions)
    for _ in range(12):
        peers.step()
        present = [
            group for group, is_there in peers._batches_and_presence(peers.present) if is_there
        ]
        sums = [
            sum(group.memory[key].sum(0) for group in present) for key in ("tracker", "gradient")
        ]
        torch.testing.assert_close(*sums, rtol=1e-4, atol=1e-5)


@pytest.mark.parametrize("conditions", [CHURN, MESSY], ids=["churn", "losses"])
def test_push_sum_preserves_the_mass(make_job, lockstep, conditions):
    job = make_job(algorithm="sgp", gossip={"topology": "exponential"})
    peers = lockstep(job, conditions)
    for _ in range(12):
        peers.step()
        present = [
            group for group, is_there in peers._batches_and_presence(peers.present) if is_there
        ]
        mass = float(sum(group.memory["mass"].sum() for group in present))
        assert mass == pytest.approx(len(peers.present), rel=1e-5)


def test_push_sum_finds_the_mean_on_a_directed_graph(make_values, make_job, lockstep):
    edges = ["0 -> 1", "1 -> 2", "2 -> 3", "3 -> 0", "0 -> 2"]
    job = make_job(
        algorithm="sgp", partition={"parts": 4}, optimizer={"lr": 0.0},
        gossip={"topology": "static", "edges": edges},
    )  # fmt: skip
    peers = lockstep(job)
    x = different_models(peers)
    peers = play(lockstep(job, Conditions(one_way_loss=0.1), x=x), 60)
    torch.testing.assert_close(peers.x, x.mean(0).expand_as(x), rtol=1e-3, atol=1e-4)


def test_nan_or_infinity_in_a_model_ends_the_run(make_values, lockstep):
    peers = lockstep(make_values([1.0, float("inf"), 2.0]))
    with pytest.raises(LearnerError, match="diverged"):
        peers.step()


@pytest.mark.parametrize("wire", ["fp32", "bf16", "int8"])
def test_fragments_keep_the_mean_and_reach_every_value(make_job, lockstep, wire):
    job = make_job(
        gossip={"topology": "complete", "fragments": 3, "wire": wire}, optimizer={"lr": 0}
    )
    peers = lockstep(job)
    start = different_models(peers)
    for group in peers.peer_batches:
        group.trainer.put(start)
    changed = torch.zeros(start.shape[1], dtype=torch.bool)
    for _ in range(3):
        before = peers.x.clone()
        peers.step()
        now = (peers.x != before).any(0)
        assert 0 < int(now.sum()) <= peers.peer_batches[0].fragments.values
        changed |= now
        torch.testing.assert_close(peers.x.mean(0), start.mean(0), rtol=1e-5, atol=1e-5)
    assert bool(changed.all())
    if wire == "fp32":
        torch.testing.assert_close(peers.x, start.mean(0).expand_as(start), rtol=1e-5, atol=1e-5)


@pytest.mark.parametrize("loss", [0.0, 0.1])
def test_the_merge_gives_each_peer_the_average_of_all_models(lockstep, make_job, loss):
    peers = lockstep(make_job(), Conditions(loss=loss))
    peers.step()
    before = peers.x.clone()
    assert rounds.distance(before) > 0.001
    assert peers.merge() >= 3
    torch.testing.assert_close(peers.x, before.mean(0).expand_as(before))
