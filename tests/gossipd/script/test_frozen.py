"""Hashes of frozen weights, and how their difference is named."""

import pytest
import torch

from gossipd.script.model import frozen

VALUES = torch.arange(1000.0).sin()


def marks(values):
    return [frozen.hash_tensor("norm", torch.ones(3)), frozen.hash_tensor("layer.weight", values)]


def compared(here, there):
    """The difference in words, which the digests must confirm."""
    found = frozen.difference(marks(here), marks(there), "at b")
    assert frozen.agree(frozen.digest(marks(here)), frozen.digest(marks(there))) == (not found)
    return found


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16, torch.float16, torch.int8])
def test_every_value_counts(dtype):
    values = torch.zeros(frozen.CHUNK + 7, dtype=dtype)
    other = values.clone()
    other[-2] = 1
    assert compared(values, values.clone()) == ""
    assert "the frozen tensor layer.weight has other values here" in compared(values, other)


def test_a_change_that_bfloat16_would_hide_counts():
    other = VALUES.bfloat16().float()
    assert "other values" in compared(other, other * 1.0001)


def test_the_order_counts_and_the_strides_do_not():
    matrix = VALUES.view(20, 50)
    assert compared(matrix, matrix.T.contiguous().T) == ""
    assert "other values" in compared(VALUES, VALUES.flip(0))


def test_precisions_agree_or_are_named():
    assert (
        compared(VALUES, VALUES.bfloat16()) == compared(VALUES.half().float(), VALUES.half()) == ""
    )
    assert "layer.weight is float32 here and float16 at b" in compared(VALUES, VALUES.half())


def test_a_difference_in_the_last_bits_is_called_that():
    other = VALUES.clone()
    other[::3] = other[::3].nextafter(torch.tensor(9.0))
    assert "only in its last bits" in compared(VALUES, other)


def test_a_tensor_that_only_one_has_is_named():
    found = frozen.difference(marks(VALUES)[:1], marks(VALUES), "at b")
    assert found == "layer.weight is a frozen tensor only at b"


def test_a_peer_that_tells_no_hashes_agrees():
    assert frozen.agree(frozen.digest([]), frozen.digest(marks(VALUES)))


def test_a_seed_may_be_declared_personal():
    assert 'personal=["*weight"]' in compared(torch.tensor([1, 0]), torch.tensor([2, 0]))
    assert "personal" not in compared(VALUES, -VALUES)
