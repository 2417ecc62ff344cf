import math

import pytest
import torch

from learner.aggregation import mean as mixing
from learner.errors import LearnerError
from learner.exchange.wire_format import WireFormat


def test_the_weighted_mean_is_a_row_of_w_times_x_in_a_new_tensor():
    generator = torch.Generator().manual_seed(3)
    rows = torch.randn(4, 11, generator=generator)
    before = rows.clone()
    mixed = mixing.weighted_mean(rows[0], rows[1:], 0.4, [0.3, 0.2, 0.1])
    expected = torch.tensor([0.4, 0.3, 0.2, 0.1]) @ rows
    torch.testing.assert_close(mixed, expected)
    assert torch.equal(rows, before)
    assert mixed.data_ptr() != rows.data_ptr()


def test_an_empty_inbox_leaves_the_own_vector():
    own = torch.randn(5)
    assert torch.equal(mixing.weighted_mean(own, torch.empty(0, 5), 1.0, []), own)


def test_the_consensus_distance_equals_its_formula():
    rows = torch.randn(3, 10, generator=torch.Generator().manual_seed(1))
    mean = rows.mean(0)
    expected = math.sqrt(float((rows - mean).square().sum(1).mean())) / float(mean.norm())
    assert mixing.consensus_distance(rows, rows.shape[1]) == pytest.approx(expected)


def test_the_consensus_distance_of_large_models_is_estimated_from_all_their_parts(monkeypatch):
    rows = torch.randn(3, 100_003, generator=torch.Generator().manual_seed(1))
    rows *= torch.linspace(0.1, 9, 100_003)  # layers differ in size
    exact = mixing.consensus_distance(rows, rows.shape[1])
    monkeypatch.setattr(mixing, "SAMPLED_VALUES", 1 << 15)
    estimate = mixing.consensus_distance(rows, rows.shape[1])
    assert estimate != exact
    assert estimate == pytest.approx(exact, rel=0.03)


@pytest.mark.parametrize("size", [1000, 20_000, 100_003])
@pytest.mark.parametrize("apart", [1.0, 1e-7])
@pytest.mark.parametrize("scale", [1e-30, 1.0, 1e30])
def test_the_consensus_distance_keeps_its_digits_however_close_the_models_are(size, apart, scale):
    noise = torch.randn(5, size, generator=torch.Generator().manual_seed(1))
    rows = scale * (noise[0] + apart * noise[1:])
    starts = [block * size // 64 // 1024 * 1024 for block in range(64)]
    sample = torch.cat([rows[:, at : at + 1024] for at in starts], 1) if size > 65536 else rows
    mean = sample.double().mean(0)
    expected = float((sample - mean).square().sum(1).mean().sqrt() / mean.norm())
    assert mixing.consensus_distance(rows, size) == pytest.approx(expected, rel=1e-9, abs=0)


def test_the_consensus_distance_of_shortened_messages_is_that_of_their_values(monkeypatch):
    rows = torch.randn(3, 70_001, generator=torch.Generator().manual_seed(1))
    wire = WireFormat.of_model("int8", rows.shape[1], exact=5, seed=0)
    payload = wire.encode(rows, part=0, round=1)
    expected = mixing.consensus_distance(wire.decode(payload, 3), rows.shape[1])
    assert mixing.consensus_distance(wire.messages(payload, 3), rows.shape[1]) == expected
    monkeypatch.setattr(mixing, "DECODED_VALUES", 0)
    assert mixing.consensus_distance(wire.messages(payload, 3), rows.shape[1]) == expected


@pytest.mark.parametrize("wrong", [math.nan, math.inf, -math.inf])
def test_finite_rows_looks_at_every_value_of_large_models(wrong):
    rows = torch.full((2, mixing.PIECE_VALUES + 2), 3e38)
    rows[1, -2] = wrong
    assert mixing.finite_rows(rows) == mixing.finite_rows(rows[:, 1:-1]) == [True, False]


def test_the_consensus_distance_of_equal_large_models_is_zero():
    own = torch.full((6,), 1e20)
    assert mixing.consensus_distance([own] * 4, 6) == 0


def test_the_consensus_distance_is_none_where_it_is_undefined():
    own = torch.ones(3)
    assert mixing.consensus_distance([own], 3) is None
    assert mixing.consensus_distance([own, -own], 3) is None


def test_finite_rows_finds_nan_and_infinity():
    rows = torch.tensor([[1, 3e38], [math.nan, 0], [0, math.inf], [3e38, 3e38]])
    assert mixing.finite_rows(rows) == [True, False, False, True]


@pytest.mark.parametrize(
    "weights", [(1.0, []), (0.5, [0.25, 0.25]), (0.0, [1.0]), (1 / 3, [2 / 3])]
)
def test_weights_that_sum_to_one_pass(weights):
    mixing.check_weights(*weights)


@pytest.mark.parametrize(
    ("own", "weights"),
    [
        (0.5, [0.4]), (1.5, [-0.5]), (-0.5, [1.5]), (math.nan, [0.5]), (0.5, [math.nan]),
        (math.inf, []), (0.5, [0.5, 1e-5]), (0.0, []),
    ],
)  # fmt: skip
def test_weights_that_do_not_sum_to_one_are_refused(own, weights):
    with pytest.raises(LearnerError, match="sum to 1") as caught:
        mixing.check_weights(own, weights)
    assert caught.value.kind == "job"


@pytest.mark.parametrize("shares", [(1.0, []), (0.5, [0.9, 0.8]), (0.25, [0.0]), (0.1, [0.2, 1.0])])
def test_push_sum_weights_need_not_sum_to_one(shares):
    mixing.check_weights(*shares, push=True)


@pytest.mark.parametrize(
    ("own", "others"),
    [(0.0, [0.5]), (-0.5, []), (0.5, [1.1]), (0.5, [-0.1]), (math.nan, []), (0.5, [math.nan]),
     (1.5, []), (math.inf, [])],
)  # fmt: skip
def test_push_sum_weights_outside_0_to_1_are_refused(own, others):
    with pytest.raises(LearnerError, match="shares") as caught:
        mixing.check_weights(own, others, push=True)
    assert caught.value.kind == "job"
