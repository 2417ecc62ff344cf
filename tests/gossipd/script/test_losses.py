"""What scripts report as their losses."""

import numpy as np
import pytest
import torch

from gossipd.script.metrics.losses import Losses, ReportedMetrics


def mean(*losses):
    kept = Losses()
    for loss in losses:
        kept.add(loss)
    return kept.take()


@pytest.mark.parametrize(
    "losses",
    [
        (1, 2.0),
        (np.float32(1), np.array([2.0])),
        (torch.tensor(1.0, requires_grad=True), torch.tensor([[2.0]])),
    ],
)
def test_numbers_and_tensors_give_their_mean(losses):
    assert mean(*losses) == (1.5, {})


def test_of_a_dictionary_the_sum_counts_and_each_loss_has_its_name():
    found = mean({"box": torch.tensor(1.0), "class": 2}, {"box": 3, "class": torch.tensor(4.0)})
    assert found == (5.0, {"box": 2.0, "class": 3.0})


def test_without_losses_there_is_no_mean():
    assert mean() == (None, {})
    assert mean({}) == (None, {})


@pytest.mark.parametrize(
    ("loss", "name"),
    [
        ("0.3", "str"),
        ([0.3], "list"),
        (torch.ones(32), r"Tensor with the shape \[32\]"),
        (np.ones(2), r"ndarray with the shape \[2\]"),
        ({"loss": 1.0, "logits": torch.ones(2, 3)}, r"Tensor with the shape \[2, 3\]"),
    ],
)
def test_anything_else_is_an_error_that_names_what_is_right(loss, name):
    with pytest.raises(TypeError, match=f"a number, a tensor.*dictionary of these, not {name}"):
        mean(loss)


def test_losses_are_only_read_at_the_end_of_a_turn():
    """Reading one waits for the device."""

    class Value(torch.Tensor):
        reads = 0

        def __float__(self):
            Value.reads += 1
            return super().__float__()

    kept = Losses()
    for _ in range(3):
        kept.add(torch.ones(()).as_subclass(Value))
    assert Value.reads == 0
    assert kept.take() == (1.0, {})


@pytest.mark.parametrize("output", [torch.zeros(()), torch.zeros(1), np.zeros(())])
def test_losses_and_figures_are_copied_at_once(output):
    losses, figures = Losses(), ReportedMetrics()
    output[...] = 9
    losses.add(output)
    figures.add({"dice": output})
    output[...] = 1
    losses.add(output)
    assert (losses.take()[0], figures.take(), figures.take()) == (5, {"dice": 9}, {})


@pytest.mark.parametrize(
    "loss", [torch.tensor(256.0).bfloat16(), torch.tensor([256.0]).half(), np.float16(256)]
)
def test_losses_of_16_bits_are_summed_in_more(loss):
    assert mean(*[loss] * 300) == (256, {})
    assert mean({"box": loss, "class": loss / 4096})[0] == 256.0625


def test_figures_are_only_read_at_the_end_of_a_turn():
    figures = ReportedMetrics()
    figures.add({"dice": torch.ones((), device="meta")})  # which cannot be read
    figures.add({"dice": torch.ones(())})
    assert figures.take() == {"dice": 1}
