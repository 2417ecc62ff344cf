"""The arithmetic of the masked sum."""

import dataclasses
import math

import numpy as np
import pytest

from learner.exchange.sums import masked_sum
from learner.exchange.sums.masked_sum import SumFailed, Update, next_joint
from learner.exchange.sums.words import MAX_SMALL_VALUES, PIECE, Words
from learner.protocol import sums


def updates_of(members, values, bits=32):
    messages = np.random.default_rng(0).normal(size=(members, values)).astype(np.float32)
    words = Words(values, 0, bits)
    updates = [Update(message, np.zeros(values, np.float32), words) for message in messages]
    return updates, [update.term(str(at)) for at, update in enumerate(updates)]


@pytest.mark.parametrize("bits", [16, 32])
@pytest.mark.parametrize(
    ("members", "values", "exact"),
    [(3, 1, 0), (3, 5, 5), (5, 101, 7), (16, 33, 2), (3, 7 * PIECE + 1, 3 * PIECE + 9)],
)
def test_the_result_is_the_weighted_mean_within_the_rounding(members, values, exact, bits):
    draw, words = np.random.default_rng(1), Words(values, exact, bits)
    changes = draw.normal(size=(members, values)).astype(np.float32) / 100
    changes[:, values - exact :] *= 1e5  # buffers do not coarsen the weights
    weights, joint = [1 + 100 * at for at in range(members)], np.zeros(values, np.float32)
    errors = abs(next_joint(changes, joint, words, weights) - np.average(changes, 0, weights))
    border = values - exact
    for part, width in ((slice(0, border), bits), (slice(border, values), 32)):
        largest = abs(changes[:, part]).max(initial=0)
        assert (errors[part] <= largest * (members * 2.0 ** (2 - width) + 2.0**-22)).all()


@pytest.mark.parametrize("bits", [16, 32])
@pytest.mark.parametrize("exponent", [sums.MIN_EXPONENT, 0, sums.MAX_EXPONENT])
def test_the_largest_values_of_all_members_do_not_overflow(bits, exponent):
    largest = np.nextafter(np.float32(2.0**exponent), np.float32(0))
    messages = np.tile(np.array([largest, -largest]), (16, 1))
    weights = [1, sums.MAX_WEIGHT, *range(2, 16)]
    result = next_joint(messages, np.zeros(2, np.float32), Words(2, 0, bits), weights)
    np.testing.assert_allclose(result, messages[0], rtol=1e-3)


def test_units_are_the_least_powers_of_two_that_fit():
    group = [sums.Term(str(at), b"", weight, (at, -3)) for at, weight in enumerate([5, 2, 1])]
    # The weighted mean of the bounds is 13/8 and 1/8; a power of two has no headroom.
    assert Words(4, 1, 16).units(group) == (2.0**-14, 2.0**-33)


@pytest.mark.parametrize("bits", [16, 32])
def test_shares_look_random_until_all_are_added(bits):
    updates, group = updates_of(3, 3000, bits)
    kind, most = f"<i{bits // 8}", 2.0 ** (bits - 1)
    first, second, _ = (update.mask(group, b"").view(kind).ravel() for update in updates)
    for words in (first, second, first + second):
        assert words.std() / most == pytest.approx(1 / math.sqrt(3), rel=0.1)
        assert len(np.unique(words)) > 0.9 * len(words)


def test_members_send_less_than_two_models():
    for members in range(3, 17):
        assert 2 * (members - 1) * Words(10_000).slice_bytes(members) < 2 * 4 * 10_000


@pytest.mark.parametrize("differs", ["context", "weight", "exponent", "name", "order"])
def test_masks_cancel_only_with_the_same_group_and_context(differs):
    updates, group = updates_of(3, 10)
    change = {"weight": {"weight": 2}, "exponent": {"exponents": (9, 9)}, "name": {"member": "x"}}
    other = [dataclasses.replace(group[0], **change.get(differs, {})), *group[1:]]
    if differs == "order":
        other.reverse()
    shares = [update.mask(group, b"a")[0] for update in updates[:2]]
    shares.append(updates[2].mask(other, b"b" if differs == "context" else b"a")[0])
    with pytest.raises(SumFailed, match="do not cancel"):
        masked_sum.add_shares(shares, 0, Words(10))


@pytest.mark.parametrize(
    "change",
    [
        *({"key": key} for key in (bytes(32), (1).to_bytes(32, "little"), b"", "a" * 32)),
        *({"weight": w} for w in (0, -1, 0.5, math.inf, math.nan, 2**41, True, "1")),
        *({"exponents": e} for e in ((65, 0), (0, -65), (0,), (0, 0, 0), (0.5, 0))),
        {"member": "0"},
    ],
)
def test_an_invalid_term_fails_the_sum_and_costs_the_key(change):
    (update, *_), group = updates_of(3, 4)
    with pytest.raises(SumFailed, match=r"invalid|out of range|twice"):
        update.mask([*group[:2], dataclasses.replace(group[2], **change)], b"")
    with pytest.raises(SumFailed, match="masked before"):
        update.mask(group, b"")


@pytest.mark.parametrize("group_of", [lambda g: g[:1], lambda g: g[1:], lambda g: g * 6])
def test_an_update_is_never_masked_alone_or_outside_its_group(group_of):
    (update, *_), group = updates_of(3, 4)
    with pytest.raises(SumFailed, match="group"):
        update.mask(group_of(group), b"")


@pytest.mark.parametrize("value", [math.nan, math.inf, -math.inf, 2.0**64])
def test_an_update_that_is_not_finite_gets_no_key(value):
    with pytest.raises(SumFailed, match="not finite"):
        Update(np.array([0, value], np.float32), np.zeros(2, np.float32), Words(2))


def sum_with_gradients(messages, words):
    """What each member gets in place of its message."""
    joint = np.zeros(words.values, np.float32)
    updates = [Update(message, joint, words) for message in messages]
    group = [update.term(str(at)) for at, update in enumerate(updates)]
    shares = [update.mask(group, b"") for update in updates]
    slices = [
        masked_sum.add_shares([rows[at] for rows in shares], at, words) for at in range(len(group))
    ]
    mean = np.empty_like(joint)
    masked_sum.add_mean(joint, slices, group, words, mean)
    mixed = np.tile(mean, (len(updates), 1))
    for update, row in zip(updates, mixed, strict=True):
        update.keep_gradients(group, row)
    return mean, mixed


@pytest.mark.parametrize("bits", [16, 32])
@pytest.mark.parametrize("weights", [1, 101, PIECE + 3])
def test_gradients_have_a_unit_of_their_own(weights, bits):
    words = Words(2 * weights + 4, exact=4, bits=bits, gradient_count=weights)
    messages = np.random.default_rng(2).normal(size=(3, words.values)).astype(np.float32)
    messages[:, -weights:] *= 1e-9
    _, mixed = sum_with_gradients(messages, words)
    errors = abs(mixed - messages.mean(0))
    assert errors[:, :-weights].max() < 1e-3
    assert errors[:, -weights:].max() < 2e-12


def test_a_gradient_below_the_unit_is_not_cancelled():
    messages = np.array([[1, 1, 1, 1, 1e-7 * at] for at in (1, 2, 3)], np.float32)
    _, mixed = sum_with_gradients(messages, Words(5, exact=1, gradient_count=2))
    np.testing.assert_array_equal(mixed[:, -1], messages[:, -1])


@pytest.mark.parametrize(("third", "are_summed"), [([0, 0, 0], True), ([1, 0, 0], False)])
def test_gradients_are_summed_only_if_all_members_with_an_update_have_them(third, are_summed):
    messages = np.array([[1, 1, 3], [1, 1, 6], third], np.float32)
    mean, mixed = sum_with_gradients(messages, Words(3, exact=1, gradient_count=1, scalars=1))
    assert mean[-1] == (3 if are_summed else 0)
    if not are_summed:
        np.testing.assert_allclose(mixed[:, -1], 2 / 3 * messages[:, -1], rtol=1e-6)


LARGE = MAX_SMALL_VALUES + 1


@pytest.mark.parametrize("bits", [16, 32])
@pytest.mark.parametrize("members", [3, 16])
def test_each_tensor_keeps_its_precision_beside_far_larger_ones(bits, members):
    tensors = (LARGE, 3, 5, PIECE + 7, 1, LARGE)
    scales = np.repeat([1e3, 1e-2, 1e6, 1e-9, 1e-1, 1.0], tensors)
    buffers = [3e9, 2e4, 1.0, 1e-2]  # the squares of unequal features
    scales = np.concatenate([scales, buffers, scales / 1e4])
    words = Words(len(scales), len(buffers), bits, sum(tensors), tensors=tensors)
    draws = np.random.default_rng(3).normal(size=(members, len(scales)))
    messages = (draws * scales).astype(np.float32)
    mean, mixed = sum_with_gradients(messages, words)
    assert (abs(mean - messages.mean(0)) / scales).max() < members * 2.0**-11
    assert (abs(mixed - messages.mean(0)) / scales).max() < members * 2.0**-11
    coarse, _ = sum_with_gradients(messages, dataclasses.replace(words, tensors=None))
    assert (abs(coarse - messages.mean(0)) / scales).max() > 0.3


@pytest.mark.parametrize("members", [3, 16])
@pytest.mark.parametrize("deviations", [(1e-3, 1e6), (1e-6, 1.0), (1e-5, 1e6)], ids=str)
def test_the_squares_of_unequal_features_replace_buffers_of_ones(members, deviations):
    draws = np.random.default_rng(5).uniform(1, 2, size=(members, 2))
    constant = np.full((members, 1), 0.1)
    messages = np.hstack([constant, constant, draws * np.square(deviations)]).astype(np.float32)
    joint = np.array([0.1, 0.1, 1, 1], np.float32)
    mean = next_joint(messages, joint, Words(4, exact=3, tensors=(1,)))
    np.testing.assert_allclose(mean[2:], messages.mean(0)[2:], rtol=1e-3)
    assert mean[1] == joint[1]


def test_no_exponent_is_that_of_a_small_tensor():
    words = Words(LARGE + 3, exact=1, tensors=(1, LARGE, 1))
    message = np.ones(words.values, np.float32)
    told = set()
    for small in (0.0, 1e-6, 0.7):
        message[0] = small
        update = Update(message, np.zeros_like(message), words)
        told.add((update.exponents, update.tensor_exponents))
    assert told == {((1, 1), (1,))}


def test_a_member_without_exponents_for_tensors_cannot_make_the_sum_coarse():
    words = Words(LARGE + 2, tensors=(LARGE, 2))
    messages = np.random.default_rng(4).normal(size=(3, words.values)).astype(np.float32)
    joint = np.zeros(words.values, np.float32)
    layouts = (words, words, dataclasses.replace(words, tensors=None))
    updates = [Update(message, joint, own) for message, own in zip(messages, layouts, strict=True)]
    group = [update.term(str(at)) for at, update in enumerate(updates)]
    with pytest.raises(masked_sum.SumFailed, match="different numbers of tensors"):
        updates[0].mask(group, b"")


def test_the_exponents_of_very_many_tensors_fit_into_a_note():
    count = sums.MAX_TENSOR_EXPONENTS
    words = Words(2 * count * LARGE, gradient_count=count * LARGE, tensors=(LARGE,) * count)
    messages = np.random.default_rng(5).normal(size=(3, words.values)).astype(np.float32)
    assert len(Update(messages[0], messages[1], words).tensor_exponents) == count
    mean, _ = sum_with_gradients(messages, words)
    assert abs(mean - messages.mean(0)).max() < 1e-3
