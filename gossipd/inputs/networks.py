"""Builds the networks that a job can name in `model.name` without any code.

These are linear, mlp, table, cnn, convnet, and torchvision's classifiers. Each builder takes the
shape of one input, the number of outputs (`classes`), and the job's `model.options`. A wrong option
raises ValueError.

A network that is too large for this machine's memory raises ValueError too. So each builder counts
the weights, including the biases, before it makes the layers.
"""

from __future__ import annotations

import itertools
import math
import threading
from collections import OrderedDict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

import torch
from torch import nn

from gossipd.inputs.columns import Columns, continuous
from gossipd.inputs.limits import beyond_memory
from gossipd.inputs.table_network import Bends, Beside, bends_of

Shape = tuple[int, ...]
# The minimum memory for one weight: its float32 value, and its gradient or its copy in a file.
# Training needs more.
WEIGHT_BYTES = 8
# The builders' default options, which `count_weights` needs too.
HIDDEN = 128  # `hidden` of mlp and cnn
CHANNELS = (32, 64)  # `channels` of cnn
TABLE_HIDDEN = 64  # `hidden` of table
BLOCKS = (16, 32, 64, 64)  # `channels` of convnet
# The number of groups in the GroupNorm layers of `convnet`.
GROUPS = 4


def linear(input_shape: Shape, classes: int) -> nn.Module:
    """Multinomial logistic regression: one linear layer on the flattened input."""
    check_weights(count_weights("linear", input_shape, classes, {}))
    return nn.Sequential(nn.Flatten(), nn.Linear(math.prod(input_shape), classes))


def mlp(
    input_shape: Shape, classes: int, *, hidden: Any = (HIDDEN,), dropout: float = 0.0
) -> nn.Module:
    """Linear layers of the `hidden` widths with ReLU (and dropout, if any) after each."""
    check_weights(count_weights("mlp", input_shape, classes, {"hidden": hidden}))
    widths = [math.prod(input_shape), *_counts("hidden", hidden)]
    layers: list[nn.Module] = [nn.Flatten()]
    for wide, narrow in itertools.pairwise(widths):
        layers += [nn.Linear(wide, narrow), nn.ReLU(), *_dropout(dropout)]
    return nn.Sequential(*layers, nn.Linear(widths[-1], classes))


def table(
    input_shape: Shape,
    classes: int,
    numbers: Sequence[int] | None = None,
    /,
    *,
    hidden: int = TABLE_HIDDEN,
    bends: bool = True,
) -> nn.Module:
    """Build the network for tables: a linear model, plus a hidden layer of `hidden` units in
    parallel (0 for no hidden layer).

    If `bends` is true, each continuous input also gets *bends*, which are piecewise linear
    functions of it (`gossipd.inputs.table_network`). `numbers` has the positions of the continuous
    inputs; None means all inputs.

    The linear weights start at 0 and the hidden units' output weights are small, so the first
    predictions are nearly constant.
    """
    if len(input_shape) != 1:
        raise ValueError(f"table needs rows, but the data is {input_shape}; take mlp or cnn")
    if type(hidden) is not int or hidden < 0:
        raise ValueError(f"model.options.hidden must be one whole number, not {hidden!r}")
    if type(bends) is not bool:
        raise ValueError(f"model.options.bends must be true or false, not {bends!r}")
    (inputs,) = input_shape
    numbers = range(inputs) if numbers is None else numbers
    # `numbers` is in ascending order, so it is enough to check the last position.
    if len(numbers) and numbers[-1] >= inputs:
        raise ValueError(f"the columns give more inputs than the {inputs} of the data")
    bent_inputs = len(numbers) if bends else 0
    check_weights(_table_weights(inputs, bent_inputs, hidden, classes))
    # `Bends` appends the bends to its input, and `Beside` appends the hidden units. So the output
    # layer sees [inputs, bends, hidden units], and `first.features` counts the inputs and bends.
    first = Bends(inputs, numbers if bends else ())
    layers: OrderedDict[str, nn.Module] = OrderedDict(bends=first)
    if hidden:
        layers["hidden"] = Beside(first.features, hidden)
    layers["output"] = output = nn.Linear(first.features + hidden, classes)
    with torch.no_grad():
        output.bias.zero_()
        output.weight.normal_(std=1 / max(1, hidden))[:, : first.features] = 0
    return nn.Sequential(layers)


def _table_weights(inputs: int, bent_inputs: int, hidden: int, classes: int) -> int:
    # `bends_of` says how many bends of each kind an input gets, if that many inputs get bends.
    features = inputs + bent_inputs * sum(bends_of(bent_inputs))
    # The hidden layer, and the output layer. Each "+ 1" is a bias.
    return (features + 1) * hidden + (features + hidden + 1) * classes


def cnn(
    input_shape: Shape,
    classes: int,
    *,
    channels: Any = CHANNELS,
    hidden: int = HIDDEN,
    dropout: float = 0.0,
) -> nn.Module:
    """Two 3x3 convolutions, 2x2 max pooling, two linear layers.

    For 28x28 images it is PyTorch's MNIST example without log-softmax (1,199,882 parameters).
    Images smaller than 6 pixels are padded, or nothing would be left to pool.
    """
    if len(input_shape) != 3:
        raise ValueError(
            f"cnn needs images [channels, height, width], but the data is {input_shape};"
            " use model.name = 'mlp'",
        )  # fmt: skip
    widths = _counts("channels", channels)
    if len(widths) != 2:
        raise ValueError(f"model.options.channels must be two numbers, not {channels!r}")
    (hidden,) = _counts("hidden", [hidden])
    options = {"channels": channels, "hidden": hidden}
    check_weights(count_weights("cnn", input_shape, classes, options))
    padding = 0 if min(input_shape[1:]) >= 6 else 1
    features = nn.Sequential(
        nn.Conv2d(input_shape[0], widths[0], 3, padding=padding), nn.ReLU(),
        nn.Conv2d(widths[0], widths[1], 3, padding=padding), nn.ReLU(),
        nn.MaxPool2d(2, ceil_mode=padding == 1), *_dropout(dropout), nn.Flatten(),
    )  # fmt: skip
    with torch.no_grad():
        # Run one empty image through the layers to learn the input width of the linear layers.
        flat = features(torch.zeros(1, *input_shape)).shape[1]
    head = [nn.Linear(flat, hidden), nn.ReLU(), *_dropout(dropout), nn.Linear(hidden, classes)]
    return nn.Sequential(*features, *head)


def convnet(input_shape: Shape, classes: int, *, channels: Any = BLOCKS) -> nn.Module:
    """Build a small convolutional network for images with pixels from 0 to 1.

    It first centres the pixels. For each entry of `channels`, a 3x3 convolution halves the image,
    followed by group normalisation and ReLU. A linear layer then gets the mean of each channel.

    So the number of weights does not depend on the images' size. Unlike BatchNorm, the
    normalisation keeps no statistics of the records.
    """
    if len(input_shape) != 3:
        raise ValueError(
            f"convnet needs images [channels, height, width], but the data is {input_shape};"
            " use model.name = 'mlp'"
        )
    if not (widths := _counts("channels", channels)):
        raise ValueError("model.options.channels needs at least one number")
    check_weights(count_weights("convnet", input_shape, classes, {"channels": widths}))
    layers: list[nn.Module] = [Centred()]
    for before, after in itertools.pairwise([input_shape[0], *widths]):
        layers += [
            nn.Conv2d(before, after, 3, stride=2, padding=1, bias=False),
            # Use one group, unless the channels split into GROUPS groups of an even size.
            nn.GroupNorm(1 if after % (2 * GROUPS) else GROUPS, after),
            nn.ReLU(),
        ]
    output = nn.Linear(widths[-1], classes)
    return nn.Sequential(*layers, nn.AdaptiveAvgPool2d(1), nn.Flatten(), output)


def count_weights(name: str, input_shape: Shape, classes: int, options: Mapping[str, Any]) -> int:
    """Count the weights of a built-in network, without making it. Returns 0 for other networks, and
    for options that the network refuses. The count for `table` leaves out the bends, whose number
    is limited.
    """
    widths = [math.prod(input_shape)]  # the input width of each linear layer
    convolution_weights = 0
    try:
        if name == "mlp":
            widths += _counts("hidden", options.get("hidden", [HIDDEN]))
        elif name == "cnn":
            depth, *sides = input_shape
            first, second = _counts("channels", options.get("channels", CHANNELS))
            # The image's sides after the pooling, which halves them. Before that, the two
            # convolutions remove 4 pixels, unless the image is small and therefore padded.
            pooled = [(side - 4) // 2 if min(sides) >= 6 else (side + 1) // 2 for side in sides]
            # Each output channel has a 3x3 kernel for each input channel, and a bias.
            convolution_weights = (9 * depth + 1) * first + (9 * first + 1) * second
            hidden = _counts("hidden", [options.get("hidden", HIDDEN)])
            widths = [second * math.prod(pooled), *hidden]
        elif name == "convnet":
            depths = [input_shape[0], *_counts("channels", options.get("channels", BLOCKS))]
            # Each output channel has its 3x3 kernels, and the scale and shift of GroupNorm.
            convolution_weights = sum(
                (9 * before + 2) * after for before, after in itertools.pairwise(depths)
            )
            widths = depths[-1:]
        elif name == "table":
            hidden = options.get("hidden", TABLE_HIDDEN)
            return _table_weights(widths[0], 0, hidden, classes) if type(hidden) is int else 0
        elif name != "linear":
            return 0
    except ValueError:
        return 0
    layers = itertools.pairwise([*widths, classes])  # the linear ones; "+ 1" is a bias
    return convolution_weights + sum((inputs + 1) * outputs for inputs, outputs in layers)


def check_weights(count: int) -> None:
    """Raise ValueError if `count` weights do not fit into this machine's memory."""
    if lack := beyond_memory(count * WEIGHT_BYTES):
        raise ValueError(f"its weights need {lack}: take smaller layers or inputs")


@contextmanager
def _counting_weights() -> Iterator[None]:
    """Within this block, raise ValueError as soon as the modules that this thread creates have too
    many weights. This is for torchvision's networks, which `count_weights` does not know.

    The check comes before the memory is used: a module registers a weight before it initializes the
    values, and memory that was never written costs nothing.
    """
    thread = threading.get_ident()
    count = 0

    def add(_module: nn.Module, _name: str, weight: nn.Parameter | None) -> None:
        nonlocal count
        if weight is not None and threading.get_ident() == thread:
            count += weight.numel()
            check_weights(count)

    with nn.modules.module.register_module_parameter_registration_hook(add):
        yield


class Centred(nn.Module):
    """Centres an image whose pixels are from 0 to 1. Otherwise a bright background outweighs all
    else, and nothing is learnt.

    The differences from the image's mean are enlarged sixfold. The mean itself is mapped to the
    range from −1 to 1."""

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        mean = x.mean((-3, -2, -1), keepdim=True)
        return 6 * (x - mean) + 2 * mean - 1


class GrayToColour(nn.Module):
    """Repeat the channel of a gray image three times: torchvision's models need colour."""

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        return x.expand(-1, 3, -1, -1)


BUILT_IN: dict[str, Callable[..., nn.Module]] = {
    "linear": linear,
    "mlp": mlp,
    "table": table,
    "cnn": cnn,
    "convnet": convnet,
}


def built_in(name: str, columns: Columns | None) -> Callable[..., nn.Module]:
    """The function that makes the network `name` of BUILT_IN, for data with these columns."""
    if name != "table" or not columns:
        return BUILT_IN[name]
    numbers = continuous(columns)
    return lambda shape, classes, **options: table(shape, classes, numbers, **options)


def of_torchvision(models: Any, name: str) -> Callable[..., nn.Module]:
    """Return the function that makes torchvision's classifier `name` with random weights. `models`
    is the module `torchvision.models`.
    """
    # By default these two networks return a tuple of outputs in training mode, and warn.
    single_output = {"aux_logits": False, "init_weights": True}
    defaults = single_output if name in ("googlenet", "inception_v3") else {}

    def make(input_shape: Shape, classes: int, **options: Any) -> nn.Module:
        options = {**defaults, **options}
        with _counting_weights():
            classifier: nn.Module = models.get_model(
                name, weights=None, num_classes=classes, **options
            )
        gray = len(input_shape) == 3 and input_shape[0] == 1
        return nn.Sequential(GrayToColour(), classifier) if gray else classifier

    return make


def _counts(option: str, values: Any) -> list[int]:
    """Return an option's list of integers, which must be at least 1. Raises ValueError."""
    listed = isinstance(values, (list, tuple))
    if not listed or not all(type(value) is int and value >= 1 for value in values):
        raise ValueError(
            f"model.options.{option} must be whole numbers of at least 1, not {values!r}"
        )
    return list(values)


def _dropout(probability: Any) -> list[nn.Module]:
    if type(probability) not in (int, float) or not 0 <= probability < 1:
        raise ValueError(
            f"model.options.dropout must be at least 0 and below 1, not {probability!r}"
        )
    return [nn.Dropout(probability)] if probability else []
