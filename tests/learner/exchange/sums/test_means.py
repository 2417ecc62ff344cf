"""The checks of the numbers in an average, which have shortcuts."""

import numpy as np
import pytest

from learner.exchange.sums.means import answer
from learner.protocol import means
from learner.protocol.shared_memory import Pool
from learner.protocol.sums import Term

# The bits of a number that can be averaged, and of some that cannot.
NUMBERS = {
    "F64": (0xBFF << 52, [0x7FF << 52, 0xFFF << 52, 2**64 - 1, 2**63 - 1]),
    "F32": (0xBF80_0000, [0x7F80_0000, 0xFF80_0000, 2**32 - 1, 2**31 - 1]),
    "BF16": (0xBF80, [0x7F80, 0xFF80, 0xFFFF, 0x7FFF]),
    "F16": (0xBC00, [0x7C00, 0xFC00, 0x7D00, 0xFE00, 0xFFFF, 0x7FFF]),
    "I64": (2**53, [2**53 + 1, 2**64 - 2**53 - 1, 2**63]),
}
COUNT = 8


def values(dtype, last):
    bits = [NUMBERS[dtype][0]] * (COUNT - 1) + [last]
    return np.array(bits, f"<u{means.ITEM_BYTES[dtype]}").tobytes()


@pytest.mark.parametrize("dtype", NUMBERS)
def test_the_daemon_passes_only_what_the_learner_would(dtype):
    good, bad = NUMBERS[dtype]
    runs = (("F64", 1), (dtype, COUNT))
    check = means.CheckValues(runs, is_masked=False)
    for last in [good, *bad]:
        data = bytes(8) + values(dtype, last) + bytes(means.PADDING_BYTES)
        is_valid = answer(Pool(), check, data)[0].invalid is None
        assert is_valid == (last == good)
        assert means.passes_plainly(check, [data]) == is_valid
        opening = means.OpenMean(runs, (), is_masked=False)
        assert means.passes_plainly(opening, [data[:16], data[16:]]) == is_valid


def test_a_masked_step_always_needs_the_learner():
    runs = (("F32", 2),)
    assert not means.passes_plainly(means.CheckValues(runs, is_masked=True), [bytes(8)])
    assert not means.passes_plainly(means.OpenMean(runs, (), is_masked=True), [bytes(8)])


@pytest.mark.parametrize("weight", [0.0, 1.0])
@pytest.mark.parametrize("dtype", NUMBERS)
def test_a_bad_share_is_named_whatever_its_weight(dtype, weight):
    good, bad = NUMBERS[dtype]
    group = (Term("a", b"", 1.0, (0, 0)), Term("b", b"", weight, (0, 0)))
    command = means.ReduceShares(((dtype, 2 * COUNT),), group, is_masked=False, place=0)
    for last in [good, *bad]:
        payload = (2 * values(dtype, good), values(dtype, last))
        assert answer(Pool(), command, payload)[0].invalid == (None if last == good else 1)
