"""Random changes of training images (`data.augment`), so that a model learns more from few images.

Rules kept here:
- the changes depend only on the seed, the epoch and the sample; in a private job, only on the
  sample's secret (`sample_seeds`);
- held-out images are never changed.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Literal

import numpy
import torch
from torch import Tensor

from learner.data.disk.readers import Epoch, Inputs, sample_seeds

Image = numpy.ndarray[tuple[int, ...], numpy.dtype[numpy.float32]]


def flip(image: Image, random: numpy.random.Generator) -> Image:
    """Swap left and right in half of the images (torchvision's RandomHorizontalFlip)."""
    return image[..., ::-1] if random.random() < 0.5 else image


def crop(image: Image, random: numpy.random.Generator) -> Image:
    """Move by up to an eighth of the size, and fill with zeros (torchvision's RandomCrop with
    `padding`, as usual for CIFAR-10)."""
    return _moved(image, random, "constant")


def shift(image: Image, random: numpy.random.Generator) -> Image:
    """As `crop`, but repeat the edge: on a bright ground, black bars would outweigh the image."""
    return _moved(image, random, "edge")


def _moved(
    image: Image, random: numpy.random.Generator, fill: Literal["constant", "edge"]
) -> Image:
    height, width = image.shape[1:]
    high = height // 8
    wide = width // 8
    padded = numpy.pad(image, ((0, 0), (high, high), (wide, wide)), fill)
    top = random.integers(0, 2 * high + 1)
    left = random.integers(0, 2 * wide + 1)
    return padded[:, top : top + height, left : left + width]


def brightness(image: Image, random: numpy.random.Generator) -> Image:
    """Multiply by 0.8 … 1.2 (torchvision's ColorJitter with brightness = 0.2, without limits)."""
    return image * numpy.float32(random.uniform(0.8, 1.2))


KINDS: dict[str, Callable[[Image, numpy.random.Generator], Image]] = {
    "flip": flip,
    "crop": crop,
    "shift": shift,
    "brightness": brightness,
}


class Augmented:
    """Images that are changed in training, by the kinds in `augment`, in this order."""

    def __init__(self, images: Inputs, augment: tuple[str, ...], seed: int) -> None:
        """Images float32 [n, channels, height, width]."""
        self._images = images
        self._augment = augment
        self._seed = seed
        self.shape: tuple[int, ...] = tuple(images.shape)
        self.thread_safe = isinstance(images, Tensor) or images.thread_safe

    def read(self, chosen: Tensor, epoch: Epoch) -> Tensor:
        images = self._images
        x = images[chosen] if isinstance(images, Tensor) else images.read(chosen, epoch)
        if not epoch:
            return x
        seeds = sample_seeds(self._seed, "augmentation of", chosen, epoch)
        changed = [self._changed(*pair) for pair in zip(x.numpy(), seeds, strict=True)]
        return torch.from_numpy(numpy.stack(changed))

    def _changed(self, image: Image, seed: int) -> Image:
        random = numpy.random.default_rng(seed)
        for kind in self._augment:
            image = KINDS[kind](image, random)
        return image
