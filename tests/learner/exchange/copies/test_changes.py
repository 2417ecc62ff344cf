"""The form of changes with one bit for each difference: what arrives, its size, what is refused."""

import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st

from learner.exchange.copies.changes import PER_MAGNITUDE, Signs

pytestmark = pytest.mark.quick


def some(values, count, seed=1):
    generator = torch.Generator().manual_seed(seed)
    places = torch.randperm(values, generator=generator)[:count].sort().values
    return places, torch.randn(count, generator=generator)


@given(st.integers(1, 2000), st.floats(0, 1), st.integers(0, 100))
def test_places_and_signs_arrive_with_the_mean_size_of_their_group(values, share, seed):
    count = max(1, round(share * values))
    form, (places, differences) = Signs(values, count), some(values, count, seed)
    words = form.write(places, differences)
    assert (words.dtype, len(words)) == (torch.int32, form.words)
    found, arrived = form.read(words)
    assert torch.equal(found, places)
    assert torch.equal(arrived.sign(), differences.sign())
    for start in range(0, count, PER_MAGNITUDE):
        group = slice(start, start + PER_MAGNITUDE)
        sent, mean = arrived[group].abs(), float(differences[group].abs().mean())
        assert torch.allclose(sent, torch.tensor(mean), rtol=0.01)


@pytest.mark.parametrize(("share", "bits"), [(0.2, 5.5), (0.1, 6.4), (0.01, 9.7)])
def test_a_change_takes_few_bits(share, bits):
    values = 1_000_000
    assert 32 * Signs(values, int(share * values)).words / (share * values) < bits


@pytest.mark.parametrize(
    ("place", "size"),
    [(1000, 1.0), (1001, None), (1007, None), ("as the one before", None), (1000, torch.nan)],
)
def test_what_no_honest_peer_sends_is_refused(place, size):
    form, (places, differences) = Signs(1001, 100), some(990, 100)
    places[-1] = places[-2] if isinstance(place, str) else place
    differences[0] = size or 1.0
    assert (form.read(form.write(places, differences)) is None) == (size != 1.0)


def test_random_bytes_never_raise():
    form, generator = Signs(1000, 100), torch.Generator().manual_seed(2)
    for _ in range(200):
        words = torch.randint(-(2**31), 2**31, (form.words,), generator=generator)
        form.read(words.int())
