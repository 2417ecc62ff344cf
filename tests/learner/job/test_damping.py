"""How owners agree on the factor of their steps."""

from dataclasses import replace

import pytest

from learner.job.damping import REACH, SGD, Scaling, agreed, announced
from learner.job.forms import MixingRow

pytestmark = pytest.mark.quick

ADAM = Scaling("adaptive", 1.0, 1.0)


def mean_of(own, *others):
    by_sender = dict(zip("abc", others, strict=False))
    return agreed(MixingRow(0.25, dict.fromkeys(by_sender, 0.25)), own, by_sender)


@pytest.mark.parametrize(
    ("kind", "cosines", "factor"),
    [
        ("adaptive", [-0.3] * 50, 1.0),
        ("adaptive", [-1.0], 0.81),
        ("adaptive", [-1.0] * 50, 0.1),
        ("adaptive", [-1.0] * 50 + [0.5] * 10, 1.0),
        (SGD, [0.0], 0.65),
        (SGD, [-0.5] * 50, 0.3),
        (SGD, [-1.0] * 50, 0.03),
        ("", [-1.0] * 50, 1.0),
    ],
)
def test_the_factor_follows_the_swing(kind, cosines, factor):
    scaling = replace(ADAM, kind=kind)
    for cosine in cosines:
        scaling = scaling.after(cosine)
    assert scaling.factor == pytest.approx(factor, abs=0.005)


def test_partners_take_their_mean_and_a_joiner_takes_theirs():
    after_a_round_alone = replace(mean_of(Scaling("adaptive")), kind="adaptive")
    scalings = after_a_round_alone, replace(ADAM, damping=0.5), ADAM
    assert mean_of(*scalings) == mean_of(*reversed(scalings)) == replace(ADAM, damping=0.75)


@pytest.mark.parametrize("others", [(), (ADAM, Scaling()), (ADAM, Scaling(SGD))])
def test_steps_are_not_scaled_alone_or_beside_an_owner_that_cannot_do_the_same(others):
    assert mean_of(replace(ADAM, damping=0.5), *others).factor == 1


def test_an_owner_that_cannot_scale_stops_a_whole_ring_until_it_can():
    scalings = [replace(ADAM, damping=0.5)] * 8
    for first_kind, exchanges, factor in [("", 4, 1.0), ("adaptive", REACH, 0.5)]:
        for _ in range(exchanges):
            told = [replace(each, kind="adaptive") for each in scalings]
            told[0] = replace(told[0], kind=first_kind)
            scalings = [mean_of(told[at], told[at - 1], told[(at + 1) % 8]) for at in range(8)]
        assert {each.factor for each in scalings} == {factor}


def test_a_complete_graph_scales_again_at_once():
    own = announced(replace(ADAM, damping=0.5, distance=0), is_complete=True)
    assert mean_of(own, own).factor == 0.5
