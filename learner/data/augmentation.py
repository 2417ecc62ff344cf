"""Random changes of training images (`data.augment`), so that a model learns more from few.

Rules kept here:
- the changes depend only on the job's seed, the epoch and the sample, so training is reproducible.
  With differential privacy, they depend only on a secret random number for each sample
  (`sample_seeds`);
- held-out images are never changed. They are read with epoch 0.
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
    """Like `crop`, but fill by repeating the edge. On a bright background, black bars would
    outweigh the image.
    """
    return _moved(image, random, "edge")


def _moved(
    image: Image, random: numpy.random.Generator, fill: Literal["constant", "edge"]
) -> Image:
    height, width = image.shape[1:]
    max_dy = height // 8
    max_dx = width // 8
    padded = numpy.pad(image, ((0, 0), (max_dy, max_dy), (max_dx, max_dx)), fill)
    top = random.integers(0, 2 * max_dy + 1)
    left = random.integers(0, 2 * max_dx + 1)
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
    """Wraps images, and applies the changes in `augment` in their order when a training batch is
    read.
    """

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
