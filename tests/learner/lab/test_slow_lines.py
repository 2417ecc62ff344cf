"""Exchanges over slow lines: one at a time, in turn, and they preserve the sum of the models."""

import pytest
import torch

from learner.errors import LearnerError
from learner.lab.conditions import Conditions
from learner.lab.liars import Liars
from learner.lab.run import build
from learner.lab.slow_lines import SlowLines
from learner.lab.weights import Weights

STILL = {"lr": 0.0}  # only exchanges change a model


def apart(peers):
    """Give every peer another model."""
    x = torch.randn(peers.x.shape, generator=torch.Generator().manual_seed(8))
    start = 0
    for group in peers.peer_batches:
        group.trainer.put(x[start : start + len(group.trainer)])
        start += len(group.trainer)
    return x


def play(peers, count):
    for _ in range(count):
        peers.step()
    return peers


def test_a_completed_exchange_averages_both_models_before_the_next_local_work(make_job):
    job = make_job(partition={"parts": 2}, gossip={"topology": "complete"}, optimizer=STILL)
    peers = build(job, conditions=Conditions(slow=(1,), slow_rounds=2.5))
    x = apart(peers)
    assert torch.equal(play(peers, 3).x, x)  # sent after round 1; two and a half rounds are three
    middle = x.mean(0).expand_as(x)
    torch.testing.assert_close(play(peers, 1).x, middle)
    torch.testing.assert_close(play(peers, 6).x, middle)


@pytest.mark.parametrize("name", ["dpsgd", "qg-dsgdm"])
def test_exchanges_preserve_the_sum_and_reach_consensus(make_job, name):
    job = make_job(algorithm=name, gossip={"topology": "expander"}, optimizer=STILL)
    peers = build(job, conditions=Conditions(slow=(0, 1, 2, 3, 4, 5), slow_rounds=2))
    mean = apart(peers).mean(0)
    play(peers, 80)
    torch.testing.assert_close(peers.x, mean.expand_as(peers.x), rtol=1e-3, atol=1e-3)


def test_an_exchange_uses_the_models_as_sent_and_does_not_change_the_momentum(make_job):
    job = make_job(
        algorithm="qg-dsgdm", partition={"parts": 2}, gossip={"topology": "complete"},
        optimizer={"momentum": 0.9},
    )  # fmt: skip
    alone = build(job, kind="local")
    peers = build(job, conditions=Conditions(slow=(0,), slow_rounds=2))
    sent = play(alone, 1).x.clone()
    play(alone, 1)
    play(peers, 2)
    assert torch.equal(peers.x, alone.x)
    momentum = peers.peer_batches[0].memory["momentum"].clone()
    expected = peers.x + (sent.flip(0) - sent) / 2
    peers.round += 1
    peers._complete_exchanges()
    torch.testing.assert_close(peers.x, expected)
    assert torch.equal(peers.peer_batches[0].memory["momentum"], momentum)


@pytest.mark.parametrize("slow", [(3,), (0, 4, 8, 12), tuple(range(16))])
def test_a_peer_has_one_exchange_open_and_serves_its_partners_in_turn(make_job, slow):
    weights = Weights(make_job(gossip={"topology": "expander"}), 16).at(1)
    lines, messages, served = SlowLines(slow, 2), torch.zeros(16, 1), {}
    for number in range(1, 161):
        lines.completed(number, range(16))
        before = set(lines.open)
        lines.begin(number, weights, messages)
        busy = [peer for exchange in lines.open for peer in exchange.pair]
        assert len(busy) == len(set(busy))
        for exchange in set(lines.open) - before:
            served[exchange.pair] = served.get(exchange.pair, 0) + 1
    pairs = {(min(i, j), max(i, j)) for i in slow for j in weights.rows[i]}
    assert served.keys() == pairs
    # There is time for 80 transfers of a peer, and it has six partners at the most.
    assert min(served.values()) >= 80 // 6


def test_the_weight_of_slow_pairs_is_added_to_the_own_weight(make_job):
    weights = Weights(make_job(gossip={"topology": "ring"}), 6).at(1)
    left = SlowLines((2,), 5).left_out(weights, push=False)
    assert left.rows[2] == {}
    assert left.own[2] == pytest.approx(1)
    for peer in {0, 1, 3, 4, 5}:
        assert left.own[peer] == pytest.approx(weights.own[peer] + weights.rows[peer].get(2, 0))
    assert left.own != weights.own


@pytest.mark.parametrize("name", ["dpsgd", "gt", "sgp"])
def test_without_slow_peers_nothing_changes(make_job, name):
    job = make_job(algorithm=name)
    weights = Weights(job, 6).at(1)
    assert SlowLines((), 3).left_out(weights, push=False) is weights
    plain, other = build(job), build(job, conditions=Conditions(slow_rounds=3))
    assert torch.equal(play(plain, 5).x, play(other, 5).x)


@pytest.mark.parametrize(
    "changes",
    [
        {"algorithm": "d2"},
        {"algorithm": "gt"},
        {"algorithm": {"name": "dpsgd", "weighting": "quality"}},
        {"robust": {"liars": 1}, "gossip": {"topology": "complete"}},
    ],
)
def test_slow_pairs_do_not_mix_if_the_job_does_not_allow_long_exchanges(make_job, changes):
    job = make_job(**changes)
    alone = play(build(job, kind="local"), 6)
    peers = play(build(job, conditions=Conditions(slow=(4,), slow_rounds=1)), 6)
    torch.testing.assert_close(peers.x[4], alone.x[4], rtol=1e-5, atol=1e-6)
    assert not torch.allclose(peers.x[1], alone.x[1], atol=1e-3)


def test_a_leaving_peer_cancels_its_exchange(make_job):
    job = make_job(partition={"parts": 3}, gossip={"topology": "complete"}, optimizer=STILL)
    peers = build(job, conditions=Conditions(slow=(0, 1, 2), slow_rounds=3, leaves=((3, 1),)))
    x = apart(peers)
    play(peers, 5)  # 0 and 1 began; 0 and 2 do in round 3
    assert torch.equal(peers.x, x)
    play(peers, 1)
    middle = x[[0, 2]].mean(0)
    torch.testing.assert_close(peers.x, torch.stack([middle, x[1], middle]))


def test_attackers_on_slow_lines_are_refused(make_job):
    slow, liars = Conditions(slow=(1,)), Liars("SignFlipping", peers=(2,))
    with pytest.raises(LearnerError, match="on slow lines are not simulated"):
        build(make_job(), conditions=slow, liars=liars)
    build(make_job(), conditions=slow, liars=Liars("LabelFlipping", peers=(2,)))
    robust = make_job(robust={"liars": 1}, gossip={"topology": "complete"})
    build(robust, conditions=slow, liars=liars)
