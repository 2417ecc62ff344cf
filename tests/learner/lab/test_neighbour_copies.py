"""Compressed gossip among neighbours with few bits: the models must come together."""

import dataclasses

import pytest
import torch

from learner.exchange.copies.stripes import HEADER
from learner.exchange.interface import Arrival
from learner.job.forms import ChangesOfCopy, MixingRow
from learner.lab import build
from learner.protocol.rounds import Encode, Mix
from tests.learner.lab import test_planned
from tests.learner.lab.test_planned import after_steps

planned = test_planned.planned


def spread(peers):
    return float(peers.x.std(0).norm())


@pytest.mark.gate
@pytest.mark.parametrize("topology", ["ring", "torus"])
@pytest.mark.parametrize(("bits", "rounds"), [(0.5, 32), (1.2, 16)])
def test_models_that_take_no_steps_come_together(planned, topology, bits, rounds):
    """Each weight is sent eight times."""
    parts = 5 if topology == "ring" else 9
    job = planned(topology, bits=bits, rounds=99, partition={"parts": parts}, optimizer={"lr": 0})
    peers = build(job)
    peers.step()
    generator = torch.Generator().manual_seed(0)
    for peer in peers.peer_batches:
        peer.trainer.put(peer.x + torch.randn(peer.x.shape, generator=generator))
    before = spread(peers)
    mean = peers.x.mean(0)
    for _ in range(rounds):
        peers.step()
    assert spread(peers) < 0.05 * before
    torch.testing.assert_close(peers.x.mean(0), mean, atol=1e-5, rtol=0)


@pytest.mark.gate
@pytest.mark.parametrize(("algorithm", "bits"), [("dpsgd", 0.5), ("scaffold", 0.75)])
def test_few_bits_keep_unequal_owners_about_as_close_as_whole_models_in_longer_turns(
    make_job, algorithm, bits
):
    """Each weight is in every fourth message."""

    def trained(bits, steps):
        rounds = 160 // steps
        job = make_job(
            algorithm={"name": algorithm},
            plan={"bits": bits},
            data={"source": "digits", "options": {}},
            model={"name": "mlp", "options": {"hidden": [32]}},
            partition={"kind": "dirichlet", "alpha": 0.2, "parts": 5},
            optimizer={"name": "adamw", "lr": 0.003},
            training={"rounds": rounds + 1, "local_steps": steps},
        )
        peers = build(job)
        peers.keeps_local = True
        for _ in range(rounds):
            peers.step()
        return float(peers.local.std(0).norm())

    assert trained(bits, steps=4) < 1.75 * trained(0.0, steps=16)


def messages_of(exchanges, bits):
    """Encode the first turn of the peers a, b, …, each with its `bits`."""
    form = ChangesOfCopy(exchanges[0].joint.digest)
    return [
        Arrival(name, 1, form, exchange.encode(Encode(1, form, own_bits, sender=name))[1])
        for name, exchange, own_bits in zip("abcd", exchanges, bits, strict=False)
    ]


@pytest.mark.quick
def test_neighbours_with_different_bits_mix_the_weights_that_both_have_sent(planned):
    peers = build(planned("ring", partition={"parts": 2}))
    exchanges = [after_steps(algorithm) for algorithm in peers.peer_batches]
    before = peers.x.clone()
    a, b = messages_of(exchanges, [4.0, 0.5])
    for exchange, own, other in zip(exchanges, (a, b), (b, a), strict=True):
        row = MixingRow(0.5, {other.sender: 0.5}, own.form, {other.sender: other.form})
        mix, payload = Mix.of_row(1, row, {other.sender: other.payload}, me=own.sender)
        exchange.apply(mix, tuple(payload))
    torch.testing.assert_close(peers.x.mean(0), before.mean(0))
    has_moved = (peers.x != before)[:, :1200].any(0)  # the first tensor
    assert has_moved[1::4].any()
    assert has_moved.sum() == has_moved[1::4].sum()
    assert peers.x[:, 1:1200:4].std(0).norm() < 0.8 * before[:, 1:1200:4].std(0).norm()


@pytest.mark.quick
def test_changes_of_a_copy_that_is_not_here_get_no_weight(planned):
    exchanges = [after_steps(algorithm) for algorithm in build(planned("ring")).peer_batches]
    a, b, c = messages_of(exchanges, [4.0] * 3)
    copies = exchanges[0].neighbours
    average = copies.mean(a, [b, dataclasses.replace(c, form=ChangesOfCopy("old"))])
    assert (average.rejected, average.weights) == ((), {"b": 0.5, "c": 0})
    assert copies.names.keys() == {"a", "b"}


@pytest.mark.quick
@pytest.mark.parametrize("header", [b"", HEADER.pack(3, 0), HEADER.pack(1, 0)])
def test_a_message_that_does_not_fit_its_stripe_is_left_out(planned, header):
    exchanges = [after_steps(algorithm) for algorithm in build(planned("ring")).peer_batches]
    a, b, c = messages_of(exchanges, [0.5] * 3)
    damaged = dataclasses.replace(c, payload=header + bytes(c.payload[HEADER.size :]))
    average = exchanges[0].neighbours.mean(a, [b, damaged])
    assert (average.rejected, average.weights) == (("c",), {"b": 0.5, "c": 0})
