"""The mixer, on messages that are longer than the pieces in which it reads them."""

import math

import pytest
import torch

from learner import algorithms
from learner.aggregation.pieces import PIECE_VALUES
from learner.exchange.mixing import Mixer, as_if_current
from learner.exchange.wire_format import WireFormat
from learner.job.settings import Algorithm, Job, Robust

SIZE = 2 * PIECE_VALUES + 77
JOBS = {
    "mean": Job(algorithm=Algorithm("dpsgd")),
    "rule": Job(algorithm=Algorithm("dpsgd"), robust=Robust(liars=1, rule="clipped-gossip")),
    "own weights": Job(algorithm=Algorithm("gossip-learning")),
    "push-sum": Job(algorithm=Algorithm("sgp")),
}


@pytest.fixture
def mixer(make_trainer):
    return lambda kind: Mixer(algorithms.build(make_trainer(), JOBS[kind]), SIZE)


@pytest.fixture
def messages():
    values = torch.rand(4, SIZE, generator=torch.Generator().manual_seed(1))
    values[:, -1] = torch.arange(1, 5)  # ages, for gossip learning
    return values


def as_sent(messages, kind):
    wire = WireFormat.of_model(kind, SIZE, exact=5, seed=1)
    return wire.messages(wire.encode(messages, part=0, round=1), len(messages))


@pytest.mark.parametrize("wire", ["fp32", "bf16", "int8"])
def test_both_ends_of_an_edge_add_opposite_steps(mixer, messages, wire):
    sent, mix = as_sent(messages, wire), mixer("mean").mix
    step = (sent[1][0:SIZE] - sent[0][0:SIZE]) / 4
    for me, other, sign in ((0, 1, 1), (1, 0, -1)):
        own = messages[me]
        mixed = mix(own, [sent[other]], own_weight=0.75, weights=[0.25], round=1, seen=sent[me])
        torch.testing.assert_close(mixed.vector[0:SIZE], own + sign * step)


@pytest.mark.parametrize("kind", JOBS)
def test_rounding_costs_a_peer_without_neighbours_nothing(mixer, messages, kind):
    seen = as_sent(messages, "int8")[0]
    mixed = mixer(kind).mix(messages[0], [], own_weight=1.0, weights=[], round=1, seen=seen)
    torch.testing.assert_close(mixed.vector[0:SIZE], messages[0])


def test_momentary_values_of_a_late_message_are_averaged_as_they_were_sent(mixer, messages):
    own, theirs, mine, _ = messages
    momentary = slice(3, 9), slice(PIECE_VALUES - 2, PIECE_VALUES + 4), slice(SIZE - 5, SIZE)
    expected = own + (theirs - mine) / 2
    for part in momentary:
        expected[part] = (own[part] + theirs[part]) / 2
    late = as_if_current(theirs, mine=mine, own=own, not_additive=momentary)
    mixed = mixer("mean").mix(own, [late], own_weight=0.5, weights=[0.5], round=1)
    torch.testing.assert_close(mixed.vector[0:SIZE], expected)


@pytest.mark.parametrize("value", [math.nan, -math.inf])
@pytest.mark.parametrize("kind", JOBS)
def test_a_message_that_is_not_finite_counts_as_missing(mixer, messages, kind, value):
    own, first, bad, last = messages
    bad[-20] = value
    mixed = mixer(kind).mix(
        own, [first, bad, last], own_weight=0.4, weights=[0.1, 0.2, 0.3], round=1
    )
    kept = 0.4 if kind == "push-sum" else 0.6
    without = mixer(kind).mix(own, [first, last], own_weight=kept, weights=[0.1, 0.3], round=1)
    torch.testing.assert_close(mixed.vector[0:SIZE], without.vector[0:SIZE])
    assert mixed.rejected == (1,)
    assert mixed.weights == pytest.approx((without.weights[0], 0.0, without.weights[1]))
