import math
import zlib

import msgspec
import numpy as np
import pytest
import torch

from learner.aggregation.pieces import PIECE_VALUES, dense
from learner.exchange.sparse_code import SparseCode

SIZES = [40_000, 10, 30_000, 1]


def noise(count, seed=0):
    return torch.randn(count, generator=torch.Generator().manual_seed(seed))


def sent(values, bits, sizes=SIZES, **options):
    """Return what arrives, and the bits a value that it took."""
    code = SparseCode(sizes)
    coded = code.encode(values, bits, **options)
    size_bytes = len(msgspec.msgpack.encode(coded))
    return dense(code.decode(coded), len(values)), 8 * size_bytes / len(values)


def error(arrived, values):
    return float((arrived - values).norm() / values.norm())


@pytest.mark.parametrize("bits", [0.3, 1, 2, 5])
def test_the_size_is_as_asked_and_the_error_near_the_least_possible(bits):
    values = noise(sum(SIZES))
    arrived, taken = sent(values, bits)
    assert taken == pytest.approx(bits, rel=0.12)
    # No code has a smaller error than 2**-bits for Gaussian values (Shannon).
    assert 2**-taken < error(arrived, values) < 2 ** -(0.55 * taken)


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


def test_zeros_stay_zeros_across_long_gaps():
    values = torch.zeros(3 * PIECE_VALUES)
    values[[0, 255, 512, 769, PIECE_VALUES - 1, -1]] = torch.tensor([1.0, -1, 2, 3, -4, 5])
    arrived, taken = sent(values, 2, [len(values)])
    assert (arrived != 0).equal(values != 0)
    assert error(arrived, values) < 0.01
    assert taken < 0.02
    assert not sent(torch.zeros(100), 2, [100])[0].any()


def test_any_range_can_be_read_and_marks_arrive():
    values = noise(sum(SIZES))
    code = SparseCode(SIZES)
    decoded = code.decode(code.encode(values, 2, lambda part, _: np.array([7])))
    whole = dense(decoded, len(values))
    part = slice(PIECE_VALUES - 5, 2 * PIECE_VALUES + 9)
    assert decoded[part].equal(whole[part])
    marked = decoded.marks(slice(0, len(values))).nonzero().flatten()
    assert marked.tolist() == [7, PIECE_VALUES + 7, 2 * PIECE_VALUES + 7]
    assert not whole[marked].any()


def deflated(data):
    stream = zlib.compressobj(wbits=-15)
    return stream.compress(data) + stream.flush()


@pytest.mark.parametrize(
    "damage",
    [
        {"units": np.float32([math.nan]).tobytes()},
        {"units": np.float32([1e38]).tobytes()},
        {"units": np.float32([1, 1]).tobytes()},
        {"units": b"odd"},
        {"counts": np.uint32([2**31]).tobytes()},
        {"counts": np.uint32([3]).tobytes()},
        {"gaps": deflated(bytes([50, 49]))},
        {"gaps": deflated(bytes(10**7))},
        {"levels": b"\xff\xff"},
    ],
)
def test_what_no_honest_peer_sends_is_refused(damage):
    values = torch.zeros(100)
    values[[1, 99]] = 1
    code = SparseCode([100])
    with pytest.raises(ValueError, match=r"."):
        code.decode(msgspec.structs.replace(code.encode(values, 8), **damage))
