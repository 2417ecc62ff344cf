"""Masks cancel exactly, and hide the terms from three sites on."""

import numpy as np
import pytest
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from gossipd_study.totals import integers


def shares(terms, names):
    secrets = [X25519PrivateKey.generate() for _ in terms]
    keys = [secret.public_key().public_bytes_raw() for secret in secrets]
    return [
        integers.shares_of(row.tobytes(), secrets[n], keys, n, names[n])
        for n, row in enumerate(terms)
    ]


def total(given, length):
    slices = b"".join(integers.add(parts) for parts in zip(*given, strict=True))
    return np.frombuffer(integers.total_in(slices, len(given), 8 * length), np.int64)


@pytest.mark.parametrize(("sites", "length"), [(2, 5), (3, 0), (5, 1), (3, 25_000)])
def test_the_total_is_exact(sites, length):
    largest = (2**63 - 1) // sites
    terms = np.random.default_rng(0).integers(-largest, largest, (sites, length))
    assert np.array_equal(total(shares(terms, [b""] * sites), length), terms.sum(0))


def test_masks_of_different_totals_hide_the_terms_and_do_not_cancel():
    given = shares(np.zeros((3, 9), np.int64), [b"0", b"0", b"1"])
    assert len(set(np.frombuffer(b"".join(given[0]), np.int64)) - {0}) == 12
    with pytest.raises(integers.TotalFailed, match="do not cancel"):
        total(given, 9)


@pytest.mark.parametrize("sign", [1, -1])
def test_terms_that_could_overflow_are_refused(sign):
    integers.check_range(np.int64(sign * (2**61 - 1)).tobytes(), 4)
    with pytest.raises(integers.TotalFailed, match="overflow"):
        integers.check_range(np.int64(sign * 2**61).tobytes(), 4)
