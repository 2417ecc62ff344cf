import math

import msgspec
import numpy as np
import pytest
import torch
import zstandard

from learner.aggregation.pieces import PIECE_VALUES
from learner.exchange.level_code import Coded, LevelCode
from learner.exchange.planned_messages import by_block
from learner.kernels.blocks import Blocks

SIZES = [40_000, 10, 30_000, 1]


def noise(count, seed=0):
    return torch.randn(count, generator=torch.Generator().manual_seed(seed))


def sent(values, bits, sizes=SIZES):
    """Return what arrives, and the bits a value that it took."""
    blocks = Blocks(sizes)
    code = LevelCode(blocks)
    coded, _ = code.encode(by_block(values), bits)
    arrived = torch.from_numpy(np.concatenate(blocks.map(code.decode(coded).values)))
    return arrived, 8 * len(msgspec.msgpack.encode(coded)) / len(values)


def error(arrived, values):
    return float((arrived - values).norm() / values.norm())


@pytest.mark.parametrize("bits", [0.3, 1, 2, 5])
def test_the_size_is_as_asked_and_the_error_near_the_least_possible(bits):
    values = noise(sum(SIZES))
    arrived, taken = sent(values, bits)
    assert taken == pytest.approx(bits, rel=0.12)
    # No code has a smaller error than 2**-bits for Gaussian values (Shannon).
    assert 2**-taken < error(arrived, values) < 2 ** -(0.65 * (taken - 0.15))


@pytest.mark.parametrize("spread", [0.0, 0.1])
def test_values_of_one_sign_spend_no_bit_on_it(spread):
    values = 1 + spread * noise(sum(SIZES))
    arrived, taken = sent(values, 1)
    assert taken < 1.12
    assert arrived.all()
    assert error(arrived, values) < 0.3


def test_each_tensor_gets_its_share_whatever_its_scale_and_small_ones_are_fine():
    scales = torch.tensor([1e4, 1.0, 1e-9, 3.0]).repeat_interleave(torch.tensor(SIZES))
    values = noise(sum(SIZES)) * scales
    arrived, _ = sent(values, 2)
    large, small, tiny, single = map(error, arrived.split(SIZES), values.split(SIZES))
    assert large == pytest.approx(tiny, rel=0.05)
    assert max(small, single) < 0.01


def test_a_part_of_equal_magnitudes_is_sent():
    values = 0.01 * noise(20_000).sign()
    arrived, taken = sent(values, 1, [20_000])
    assert 0.7 < taken < 1.2
    assert torch.allclose(arrived[arrived != 0], values[arrived != 0], rtol=1e-3)


def test_zeros_stay_zeros_and_cost_nothing():
    values = torch.zeros(3 * PIECE_VALUES)
    values[[0, 255, 512, 769, PIECE_VALUES - 1, -1]] = torch.tensor([1.0, -1, 2, 3, -4, 5])
    arrived, taken = sent(values, 2, [len(values)])
    assert (arrived != 0).equal(values != 0)
    assert error(arrived, values) < 0.01
    assert taken < 0.02
    assert not sent(torch.zeros(100), 2, [100])[0].any()


def test_a_weight_that_has_become_zero_arrives_as_zero():
    base, weights = noise(2000).split(1000)
    weights[[7, 999]] = 0
    (block,) = blocks = Blocks([1000])
    code = LevelCode(blocks)
    decoded = code.decode(code.encode(by_block(weights - base), 2, weights=by_block(weights))[0])
    arrived = base.numpy() + decoded.values(block, base.numpy())
    assert decoded.has_zeroed(block)
    assert np.flatnonzero(arrived == 0).tolist() == [7, 999]


def frames(quads, escaped=b""):
    return zstandard.compress(quads), zstandard.compress(escaped)


def understated(data, size):
    """Return a frame whose header announces another size."""
    frame = bytearray(zstandard.compress(data))
    frame[5] = size
    assert zstandard.frame_content_size(frame) == size
    return bytes(frame)


UNSIZED = zstandard.ZstdCompressor(write_content_size=False)


@pytest.mark.parametrize(
    "damage",
    [
        {"units": np.float32([math.nan]).tobytes()},
        {"units": np.float32([1e38]).tobytes()},
        {"units": np.float32([1, 1]).tobytes()},
        {"units": b"odd"},
        {"chunks": []},
        {"chunks": [frames(bytes(32))] * 2},
        {"chunks": [frames(bytes(25))]},
        {"chunks": [frames(bytes(10**7))]},
        {"chunks": [frames(bytes(32), b"\x05")]},
        {"chunks": [frames(bytes(31) + b"\x80")]},  # an escape in the padding
        {"chunks": [(understated(bytes(200), 32), zstandard.compress(b""))]},
        {"chunks": [(UNSIZED.compress(bytes(32)), zstandard.compress(b""))]},
        {"chunks": [(b"", b"")]},
    ],
)
def test_what_no_honest_peer_sends_is_refused(damage):
    code = LevelCode(Blocks([100]))
    coded = Coded(np.float32([1]).tobytes(), [frames(bytes(32))])
    code.decode(coded)
    with pytest.raises(ValueError, match=r"."):
        code.decode(msgspec.structs.replace(coded, **damage))


def test_a_fuzzed_message_is_refused_or_finite():
    fuzz(trials=300)


def fuzz(trials):
    """`tests.learner.kernels.test_loops` repeats this with numba's bounds checks."""
    random = np.random.default_rng(0)
    blocks = Blocks([1, 700, 33])
    code = LevelCode(blocks)
    coded, _ = code.encode(by_block(noise(734)), 3)

    def damaged(data):
        at = random.integers(len(data))
        return data[:at] + random.bytes(random.integers(3)) + data[at + random.integers(3) :]

    accepted = 0
    for trial in range(trials):
        fields = [*coded.chunks[0], coded.units]
        index = trial % 3
        if index < 2 and trial % 2:
            fields[index] = zstandard.compress(damaged(zstandard.decompress(fields[index])))
        else:
            fields[index] = damaged(fields[index])
        try:
            decoded = code.decode(Coded(fields[2], [tuple(fields[:2])]))
        except ValueError:
            continue
        accepted += 1
        assert all(np.isfinite(decoded.values(block)).all() for block in blocks)
    assert 0.1 < accepted / trials < 0.9
