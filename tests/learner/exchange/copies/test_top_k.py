"""The largest changes of a copy: their size, what they change, how they mix, what is refused."""

import pytest
import torch

from learner.exchange.copies.changes import BLOCK
from learner.exchange.copies.store import Copy
from learner.exchange.copies.top_k import OLD_STEP, TopK

VALUES, EXACT, SENT = 3 * BLOCK + 100, 10, 1000


@pytest.fixture
def top_k():
    return TopK(VALUES, exact=EXACT, fraction=SENT / (VALUES - EXACT))


def random(seed=1):
    return torch.randn(VALUES, generator=torch.Generator().manual_seed(seed))


def empty():
    return Copy(torch.zeros(VALUES), torch.empty(0).long())


def test_the_largest_changes_arrive_and_the_other_values_stay(top_k):
    message = random()
    changes, sent = top_k.send(message, empty())
    assert changes.nbytes == top_k.changes_bytes == 4 * (SENT + EXACT + 4)  # a count for each block
    copy = empty()
    assert top_k.add(changes, copy)
    assert torch.equal(copy.values, sent.values)
    largest = message[:-EXACT].abs().topk(SENT).indices.sort().values
    assert torch.equal(copy.places, largest)
    assert torch.equal(copy.values[:-EXACT].nonzero()[:, 0], largest)
    assert torch.allclose(copy.values[largest], message[largest], rtol=0.004)
    assert torch.equal(copy.values[-EXACT:], message[-EXACT:])


def test_one_percent_of_a_large_model_takes_one_percent_of_the_bytes():
    top_k = TopK(11_000_000, exact=0, fraction=0.01)
    assert 4 * 11_000_000 / top_k.changes_bytes > 99


def test_a_copy_reaches_a_message_that_stays_the_same(top_k):
    message, copy = random(), empty()
    for _ in range(3 * VALUES // SENT):
        top_k.send(message, copy)
    assert float((message - copy.values).abs().max()) < 1e-4


def test_a_first_message_is_the_copy_and_arrives_whole(top_k):
    message = random()
    changes, copy = top_k.send(message, None)
    whole = top_k.encode(copy, changes)
    assert whole.nbytes == top_k.copy_bytes
    arrived = top_k.decode(whole)
    assert torch.equal(arrived.values, message)
    assert torch.equal(arrived.places, copy.places)


def test_two_neighbours_make_opposite_steps_and_mix_fully_what_one_has_sent(top_k):
    one, other = (top_k.send(random(seed), empty())[1] for seed in (1, 2))
    mean = 0.75 * one.values + 0.25 * other.values
    step = top_k.mix(mean, one, [(0.25, other)]) - one.values
    mean = 0.75 * other.values + 0.25 * one.values
    opposite = top_k.mix(mean, other, [(0.25, one)]) - other.values
    assert torch.allclose(step, -opposite, atol=1e-6)
    sent = torch.cat([one.places, other.places, torch.arange(VALUES - EXACT, VALUES)])
    full = 0.25 * (other.values - one.values)
    assert torch.allclose(step[sent], full[sent], atol=1e-6)


def test_unsent_values_are_mixed_with_a_small_step(top_k):
    one, other = (Copy(random(seed), torch.tensor([0])) for seed in (1, 2))
    mixed = top_k.mix((one.values + other.values) / 2, one, [(0.5, other)])
    rest = slice(1, VALUES - EXACT)
    small = OLD_STEP["topk"] * SENT / (VALUES - EXACT) * (other.values - one.values) / 2
    assert torch.allclose((mixed - one.values)[rest], small[rest], atol=1e-6)


@pytest.mark.parametrize(
    ("word", "value"),
    [
        (0, 0x7FC00000),  # an exact value that is NaN
        (EXACT, -1),  # the counts of the blocks
        (EXACT, 2**31 - 1),
        (EXACT + 3, SENT),
        (EXACT + 4, -1),  # the first change: place 65,535 and the value NaN
        (EXACT + 5, 0),  # place 0 again
        (-1, 0x0000FFFF),  # beyond the end
    ],
)
def test_changes_that_no_honest_peer_sends_are_refused(top_k, word, value):
    changes, copy = top_k.send(random(), empty())[0], empty()
    changes[word] = value
    assert not top_k.add(changes, copy)
    assert not copy.values.any()


def test_random_bytes_never_raise(top_k):
    generator = torch.Generator().manual_seed(2)
    for _ in range(50):
        words = torch.randint(-(2**31), 2**31, (top_k.changes_bytes // 4,), generator=generator)
        words[EXACT : EXACT + 4] = torch.tensor([SENT, 0, 0, 0])
        top_k.add(words.int(), empty())
