"""Models and data sources, as every release takes them."""

import math

import torch
from torch import nn


def normalised(input_shape, classes, width=6):
    first = nn.Linear(math.prod(input_shape), width)
    return nn.Sequential(
        nn.Flatten(), first, nn.BatchNorm1d(width), nn.ReLU(), nn.Linear(width, classes)
    )


def with_dropout(input_shape, classes):
    return nn.Sequential(nn.Flatten(), nn.Dropout(0.3), nn.Linear(math.prod(input_shape), classes))


def half_frozen(input_shape, classes):
    body = nn.Linear(math.prod(input_shape), 8).requires_grad_(False)
    return nn.Sequential(nn.Flatten(), body, nn.Tanh(), nn.Linear(8, classes))


def tied(input_shape, classes):
    twice = nn.Linear(6, 6)
    first = nn.Linear(math.prod(input_shape), 6)
    return nn.Sequential(nn.Flatten(), first, twice, nn.Tanh(), twice, nn.Linear(6, classes))


def points(count=200):
    x = torch.randn(count, 5, generator=torch.Generator().manual_seed(3))
    return x, x[:, :3].argmax(dim=1)


def points_with_tests():
    x, y = points()
    return x[:150].numpy(), y[:150].numpy(), x[150:].numpy(), y[150:].numpy()


def points_as_dataset():
    return torch.utils.data.TensorDataset(*points())
