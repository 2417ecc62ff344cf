"""The models that have BatchNorm, for grey pictures in ten classes unless said otherwise."""

from __future__ import annotations

from itertools import pairwise

import torch
from torch import Tensor, nn
from torch.nn import functional

from benchmarks.quality import records
from learner import imports

GROUPS = 2  # of GroupNorm, as in Hsieh et al., 2020, "The Non-IID Data Quagmire"


def normed_convolution(inputs: int, outputs: int, *, size: int = 3, stride: int = 1) -> nn.Module:
    """A convolution and its BatchNorm."""
    convolution = nn.Conv2d(inputs, outputs, size, stride, padding=size // 2, bias=False)
    return nn.Sequential(convolution, nn.BatchNorm2d(outputs))


class ResidualBlock(nn.Module):
    """Two convolutions and a shortcut. A block that adds channels halves the picture's sides."""

    def __init__(self, inputs: int, outputs: int) -> None:
        super().__init__()
        stride = 1 if inputs == outputs else 2
        self.first = normed_convolution(inputs, outputs, stride=stride)
        self.second = normed_convolution(outputs, outputs)
        self.shortcut: nn.Module = nn.Identity()
        if inputs != outputs:
            self.shortcut = normed_convolution(inputs, outputs, size=1, stride=stride)

    def forward(self, pictures: Tensor) -> Tensor:
        change = self.second(functional.relu(self.first(pictures)))
        return functional.relu(self.shortcut(pictures) + change)


def narrow_resnet() -> nn.Module:
    """ResNet-18 (He et al., 2016) with an eighth of its channels, for small grey pictures."""
    channels = (8, 8, 8, 16, 16, 32, 32, 64, 64)
    return nn.Sequential(
        normed_convolution(1, channels[0]),
        nn.ReLU(),
        *(ResidualBlock(inputs, outputs) for inputs, outputs in pairwise(channels)),
        nn.AdaptiveAvgPool2d(1),
        nn.Flatten(),
        nn.Linear(channels[-1], 10),
    )


def plain_network() -> nn.Module:
    """Fourteen convolutions without shortcuts, which train well only with batch statistics."""
    width = 16
    layers = (
        normed_convolution(width if depth else 1, width, stride=2 if depth in (1, 7) else 1)
        for depth in range(14)
    )
    return nn.Sequential(
        *(nn.Sequential(layer, nn.ReLU()) for layer in layers),
        nn.AdaptiveAvgPool2d(1),
        nn.Flatten(),
        nn.Linear(width, 10),
    )


def mobilenet() -> nn.Module:
    """torchvision's MobileNetV2, with six narrow blocks."""
    blocks = [[1, 8, 1, 1], [4, 16, 2, 1], [4, 24, 3, 2]]
    model = imports.torchvision().models.MobileNetV2(10, inverted_residual_setting=blocks)
    return nn.Sequential(_ThreeChannels(), model)


def densenet() -> nn.Module:
    """torchvision's DenseNet, with two blocks of four layers."""
    model = imports.torchvision().models.DenseNet(8, (4, 4), 16, num_classes=10)
    return nn.Sequential(_ThreeChannels(), model)


def pretrained_resnet() -> nn.Module:
    """timm's ResNet-18 for ImageNet, from Hugging Face's hub, with a new head."""
    imports.torchvision()
    import timm

    model: nn.Module = timm.create_model(
        "resnet18.a1_in1k", pretrained=True, in_chans=1, num_classes=10
    )
    return model


class _ThreeChannels(nn.Module):
    def forward(self, pictures: Tensor) -> Tensor:
        return pictures.expand(-1, 3, -1, -1)


class UNet(nn.Module):
    """A U-Net of two levels. It returns the logits of two classes, [n, side, side, 2]."""

    def __init__(self, width: int = 8) -> None:
        super().__init__()
        self.top = _two_convolutions(1, width)
        self.bottom = _two_convolutions(width, 2 * width)
        self.up = _two_convolutions(3 * width, width)
        self.head = nn.Conv2d(width, 2, 1)

    def forward(self, pictures: Tensor) -> Tensor:
        top = self.top(pictures)
        bottom = functional.interpolate(self.bottom(functional.max_pool2d(top, 2)), scale_factor=2)
        logits: Tensor = self.head(self.up(torch.cat([top, bottom], 1)))
        return logits.movedim(1, -1)


def _two_convolutions(inputs: int, outputs: int) -> nn.Module:
    first = normed_convolution(inputs, outputs)
    return nn.Sequential(first, nn.ReLU(), normed_convolution(outputs, outputs), nn.ReLU())


def table_network() -> nn.Module:
    """An MLP for `records.lab_values`."""
    hidden = (
        nn.Sequential(nn.Linear(inputs, outputs), nn.BatchNorm1d(outputs), nn.ReLU())
        for inputs, outputs in pairwise((records.LABEL_FEATURES, 64, 64))
    )
    return nn.Sequential(*hidden, nn.Linear(64, records.LABEL_CLASSES))


def with_group_norm(model: nn.Module) -> nn.Module:
    """Replace the model's BatchNorm layers in place."""
    for name, layer in list(model.named_modules()):
        if isinstance(layer, nn.BatchNorm1d | nn.BatchNorm2d):
            model.set_submodule(name, nn.GroupNorm(GROUPS, layer.num_features))
    return model
