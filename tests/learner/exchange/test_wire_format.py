"""Messages in fewer bytes: their size, their error, and what mixing them preserves."""

import pytest
import torch

from learner.errors import LearnerError
from learner.exchange.codecs import is_finite
from learner.exchange.wire_format import WireFormat, inbox_view

pytestmark = pytest.mark.quick

VALUES = 1000


@pytest.fixture
def messages():
    return torch.randn(3, VALUES, generator=torch.Generator().manual_seed(1))


@pytest.mark.parametrize(
    ("kind", "size", "error"), [("fp32", 4000, 0.0), ("bf16", 2000, 0.004), ("int8", 1040, 0.02)]
)
def test_messages_have_their_size_and_arrive_within_an_error(messages, kind, size, error):
    wire = WireFormat.of_model(kind, VALUES, exact=0, seed=1)
    payload = wire.encode(messages, part=0, round=1)
    assert (len(payload), wire.size_bytes) == (3 * size, size)
    arrived = wire.decode(payload, 3)
    assert arrived.shape == messages.shape
    assert float((arrived - messages).abs().max()) <= error * float(messages.abs().max())


def test_fp32_is_read_without_a_copy(messages):
    wire = WireFormat.of_model("fp32", VALUES, exact=0, seed=1)
    payload = wire.encode(messages, part=0, round=1)
    arrived = wire.messages(payload, 3)
    payload[:4] = bytes(4)
    assert arrived[0][0] == 0


def test_int8_in_pieces_has_the_bytes_of_one_piece(messages, monkeypatch):
    wire = WireFormat.of_model("int8", VALUES, exact=3, seed=1)
    whole = wire.encode(messages, part=0, round=1)
    monkeypatch.setattr("learner.aggregation.pieces.PIECE_VALUES", 256)
    assert wire.encode(messages, part=0, round=1) == whole


@pytest.mark.parametrize("kind", ["fp32", "bf16", "int8"])
def test_values_that_are_not_finite_show_in_every_codec(messages, kind):
    wire = WireFormat.of_model(kind, VALUES, exact=3, seed=1)
    messages[0, 500] = torch.nan
    messages[1, -1] = torch.inf
    arrived = wire.messages(wire.encode(messages, part=0, round=1), 3)
    assert [is_finite(message, VALUES) for message in arrived] == [False, False, True]


def test_int8_rounds_without_bias_and_the_same_at_every_repetition(messages):
    wire = WireFormat.of_model("int8", VALUES, exact=0, seed=1)

    def sent(round):
        return wire.decode(wire.encode(messages, part=0, round=round), 3)

    assert torch.equal(sent(1), sent(1))
    errors = torch.stack([sent(round) - messages for round in range(400)])
    single = float(errors[0].square().mean().sqrt())
    assert float(errors.mean(0).square().mean().sqrt()) < 1.2 * single / 20  # √400


def test_zeros_stay_zeros():
    wire = WireFormat.of_model("int8", 5, exact=0, seed=1)
    assert wire.decode(wire.encode(torch.zeros(1, 5), part=0, round=1), 1).tolist() == [[0] * 5]


@pytest.mark.parametrize("kind", ["fp32", "bf16", "int8"])
def test_a_payload_of_another_length_is_refused(kind):
    wire = WireFormat.of_model(kind, VALUES, exact=0, seed=1)
    assert wire.decode(bytearray(), 0).shape == (0, VALUES)
    with pytest.raises(LearnerError, match="the peers' models differ"):
        wire.decode(bytearray(12), 1)


@pytest.mark.parametrize("kind", ["bf16", "int8"])
@pytest.mark.parametrize(("values", "exact"), [(1000, 7), (1000, 8), (999, 0), (999, 3)])
def test_averaged_buffers_are_never_rounded(messages, kind, values, exact):
    wire = WireFormat.of_model(kind, values, exact=exact, seed=1)
    messages = messages[:, :values]
    arrived = wire.decode(wire.encode(messages, part=0, round=1), 3)
    rounded = values - exact
    assert torch.equal(arrived[:, rounded:], messages[:, rounded:])
    assert not torch.equal(arrived[:, :rounded], messages[:, :rounded])
    assert torch.allclose(arrived, messages, atol=0.1)


def test_the_inbox_is_a_view_of_the_payload():
    payload = bytearray(torch.arange(6.0).numpy().tobytes())
    view = inbox_view(payload, 2, 3)
    payload[:4] = torch.tensor([9.0]).numpy().tobytes()
    assert view.tolist() == [[9, 1, 2], [3, 4, 5]]
    assert inbox_view(bytearray(), 0, 3).shape == (0, 3)


@pytest.mark.parametrize("length", [0, 8, 23, 25, 28])
def test_a_payload_of_the_wrong_length_is_refused(length):
    with pytest.raises(LearnerError, match="24 bytes") as caught:
        inbox_view(bytearray(length), 2, 3)
    assert caught.value.kind == "layout"
