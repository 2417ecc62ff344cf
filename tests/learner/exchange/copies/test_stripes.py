"""The part of the weights that a message with few bits has."""

import numpy
import pytest

from learner.exchange.copies.stripes import HEADER, MAX_STRIDE, Stripe, StripeCode
from learner.kernels.blocks import Blocks

pytestmark = pytest.mark.quick


@pytest.mark.parametrize(
    ("bits", "stride"), [(8, 1), (2, 1), (1.9, 2), (1, 2), (0.6, 4), (0.08, 32), (1e-9, MAX_STRIDE)]
)
def test_fewer_bits_give_a_thinner_stripe(bits, stride):
    stripe = Stripe.of_round(9, bits)
    assert stripe == Stripe(stride, 9 % stride)
    assert Stripe.parse(stripe.header + b"rest") == stripe


@pytest.mark.parametrize("size", [1, 3, 8, 101])
def test_successive_rounds_send_each_weight_and_none_is_empty(size):
    (block,) = Blocks([size])
    sent = [range(size)[Stripe.of_round(round, 0.25).within(block)] for round in range(5, 13)]
    assert all(sent)
    assert set().union(*sent) == set(range(size))


@pytest.mark.parametrize("size", [3, 101])
def test_stripes_of_one_round_share_the_thinner_one(size):
    (block,) = Blocks([size])
    for round in range(16):
        wide = Stripe.of_round(round, 1.0)
        thin = Stripe.of_round(round, 0.25)
        assert wide.shared_with(thin) == thin.shared_with(wide) == thin
        assert set(range(size)[thin.within(block)]) <= set(range(size)[wide.within(block)])
        assert wide.shared_with(Stripe.of_round(round + 1, 0.25)) is None


def test_equally_large_changes_arrive_at_few_bits_and_zeros_are_exact():
    """Adam changes all weights of a tensor by about the same amount."""
    rng = numpy.random.default_rng(0)
    blocks = Blocks([20_000, 400])
    old = rng.normal(size=20_400).astype(numpy.float32)
    change = numpy.concatenate([rng.laplace(size=20_000), rng.choice([-1, 1], 400)])
    new = old + change.astype(numpy.float32)
    new[:16] = 0
    copy = old.copy()
    size_bytes = 0
    for round in range(4):
        code = StripeCode(blocks, Stripe.of_round(round, 0.5))
        coded, _ = code.encode(
            lambda block: (new - copy)[block.part], 0.5, weights=lambda block: new[block.part]
        )
        size_bytes += sum(len(stream) for chunk in coded.chunks for stream in chunk)
        for block in blocks:
            code.add(code.decode(coded), block, copy[block.part])
    assert 8 * size_bytes / (4 * len(new)) == pytest.approx(0.5, rel=0.15)
    for block in blocks:
        lost = numpy.square(new - copy)[block.part].sum()
        assert lost < 0.2 * numpy.square(new - old)[block.part].sum()
    assert not copy[:16].any()


@pytest.mark.parametrize(
    "payload",
    [b"", *(HEADER.pack(*pair) for pair in [(0, 0), (3, 1), (4, 4), (2 * MAX_STRIDE, 0)])],
)
def test_an_impossible_stripe_is_refused(payload):
    assert Stripe.parse(payload) is None
