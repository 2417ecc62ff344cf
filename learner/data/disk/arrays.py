"""Checks the arrays that a data source gives, and converts them to tensors.

`values` is an array, a tensor or a reader, and `source` names it in error messages.

Rules kept here:
- inputs become float32 [n, features] or [n, channels, height, width]; images without a channel axis
  get one; uint8 values are pixels and are scaled to [0, 1];
- from the preparation AS_SEEN on, images of integers up to 255 count as pixels in any dtype, and
  images with the channels last are transposed;
- unusable values (NaN, labels that are not class numbers, wrong shapes) are refused with the
  reason.
"""

from __future__ import annotations

from typing import Any

import numpy
import torch
from torch import Tensor

from gossipd.inputs.preparation import AS_SEEN, UNNAMED
from gossipd.messages import Message
from gossipd.tasks import Task
from learner.errors import LearnerError

CHANNELS = (1, 3, 4)  # the usual numbers of channels: grey, RGB, RGBA
# If no value is above this, the values are taken for codes, as of the pieces on a game board.
MAX_CODE = 15


def have_pixels(values: Any, source: str) -> bool:
    """Whether images [n, …] hold pixel values (whole numbers up to 255) in another type than uint8.
    Raises LearnerError (data).
    """
    if _is_reader(values):  # it has decided this itself
        return bool(getattr(values, "have_pixels", False))
    x = _tensor(values, source, "x")
    if not _may_have_pixels(x):
        return False
    are_integers = not x.is_floating_point() or bool((x == x.round()).all())
    return are_integers and MAX_CODE < float(x.max()) <= 255 and float(x.min()) >= 0


def refuse_deciding_image(values: Any, source: str) -> None:
    """Raise LearnerError (data) if removing one image would change the result of `have_pixels`.
    That image would change the inputs of all other images, which differential privacy cannot allow.
    """
    if _is_reader(values):
        return
    x = _tensor(values, source, "x")
    if not _may_have_pixels(x):
        return
    x = x.flatten(1)
    highest = x.amax(1).double()
    is_not_pixels = (x.amin(1) < 0) | (highest > 255)
    if x.is_floating_point():
        is_not_pixels |= (x != x.round()).any(1)
    not_pixels = is_not_pixels.nonzero()
    bright = (~is_not_pixels & (highest > MAX_CODE)).nonzero()
    # `have_pixels` is true if some image is bright, and none is in `not_pixels`. Removing the only
    # image in `not_pixels` makes it true. If there is none, removing the only bright image makes it
    # false.
    deciding = not_pixels if len(not_pixels) else bright
    if len(bright) and len(deciding) == 1:
        raise LearnerError(
            "data",
            Message(
                f"{source}: image {int(deciding)} alone decides whether all images are pixels from"
                " 0 to 255, so a private job cannot protect it",
                "store the pixels as uint8, or remove it",
            ),
        )


def has_channels_last(values: Any) -> bool:
    """Whether images are stored as [n, height, width, channels]."""
    if _is_reader(values):
        return bool(getattr(values, "has_channels_last", False))
    shape = values.shape if hasattr(values, "shape") else numpy.shape(values)
    return len(shape) == 4 and shape[1] not in CHANNELS and shape[3] in CHANNELS


def inputs(
    values: Any, source: str, *, have_pixels: bool = False, preparation: int = UNNAMED
) -> Tensor:
    """Convert inputs to float32 [n, …], n ≥ 1. `have_pixels` is the result of the function of that
    name for the whole data set. Raises LearnerError (data).
    """
    x = _tensor(values, source, "x")
    if x.ndim not in (2, 3, 4) or not x.numel():
        raise LearnerError(
            "data", f"{source}: x must be [n, features] or [n, channels, height, width] with at"
            f" least one sample, not {tuple(x.shape)}",
        )  # fmt: skip
    if x.is_complex():
        raise LearnerError("data", f"{source}: x must be real numbers, not {x.dtype}")
    is_scaled = x.dtype == torch.uint8 or (have_pixels and preparation >= AS_SEEN)
    x = x.float() / 255 if is_scaled else x.float()
    if preparation >= AS_SEEN and has_channels_last(x):
        x = x.permute(0, 3, 1, 2).contiguous()
    # Check the sum first, which is much faster than checking each value.
    if not x.sum().isfinite() and not (finite := torch.isfinite(x).flatten(1).all(1)).all():
        first = int((~finite).nonzero()[0])
        raise LearnerError(
            "data",
            Message(
                f"{source}: {int((~finite).sum())} of {len(x)} samples hold NaN or infinity (the"
                f" first is number {first})",
                "clean or drop them",
            ),
        )
    return x.unsqueeze(1) if x.ndim == 3 else x


def targets(values: Any, task: Task, source: str) -> Tensor:
    """y as the task needs it: int64 [n] for classes, else float32 [n, m]. Raises LearnerError
    (data)."""
    y = _tensor(values, source, "y")
    try:
        return task.targets(y)
    except ValueError as error:
        raise LearnerError("data", f"{source}: {error}") from None


def _is_reader(values: Any) -> bool:
    return hasattr(values, "read")


def _may_have_pixels(x: Tensor) -> bool:
    """Whether x has images whose dtype leaves open if their values are pixels."""
    is_dtype_clear = x.dtype in (torch.uint8, torch.bool) or x.is_complex()
    return x.ndim >= 3 and not is_dtype_clear and x.numel() > 0


def _tensor(values: Any, source: str, name: str) -> Tensor:
    if isinstance(values, Tensor):
        return values.detach().cpu()
    try:
        array = numpy.asarray(values)
    except ValueError as error:
        raise LearnerError("data", f"{source}: {name} is not an array: {error}") from error
    if array.dtype.kind not in "biuf":
        raise LearnerError("data", f"{source}: {name} must be numbers, not {array.dtype}")
    if array.dtype.kind == "u" and array.dtype != numpy.uint8:
        array = array.astype(numpy.int64)  # torch hardly supports the wider unsigned types
    # A copy, because the tensor needs writable, native-endian memory of its own.
    return torch.from_numpy(array.astype(array.dtype.newbyteorder("="), order="C"))
