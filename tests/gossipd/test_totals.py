"""What `gossipd.total` makes of its argument, with three sites that have the same terms."""

import numpy as np
import pytest
import torch

import gossipd
from gossipd import totals


@pytest.fixture(autouse=True)
def three_sites(monkeypatch):
    monkeypatch.setattr(totals, "PIECE", 2)
    monkeypatch.setattr(
        totals, "_ask", lambda terms, _: (3 * np.frombuffer(terms, "<i8")).tobytes()
    )


@pytest.mark.parametrize(
    "terms",
    [
        7,
        0.25,
        [],
        [True, False],
        [2**61 + 1, -1, 0],
        [2.0**80, -(2.0**-70)],
        np.arange(6).reshape(2, 3).T,
    ],
)
def test_a_total_is_exact_and_keeps_its_shape(terms):
    found, expected = totals.total(terms), 3 * np.asarray(terms)
    assert (found.dtype, found.tolist()) == (expected.dtype, expected.tolist())


def test_a_tensor_gives_a_tensor():
    terms = torch.tensor(1.5, dtype=torch.bfloat16, requires_grad=True)
    assert torch.equal(totals.total(terms), torch.tensor(4.5, dtype=torch.float64))


@pytest.mark.parametrize("terms", [np.nan, [1e27], 2**63, 2**70, "seven", 1j])
def test_what_cannot_be_added_is_refused(terms):
    with pytest.raises(ValueError, match="total adds"):
        totals.total(terms)


def test_labelled_counts_are_not_added_by_position():
    counts = pytest.importorskip("pandas").Series(["a", "b", "b"]).value_counts()
    with pytest.raises(ValueError, match="reindex"):
        gossipd.total(counts)
