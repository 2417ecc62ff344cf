"""How a picture becomes the inputs of a model, the same in training and for exported models.

It is turned as its EXIF data say. With more than 8 bits, the same number is white in all pictures,
whatever the brightest pixel of a file is. Version 1 of the preparation does neither: there, Pillow
makes everything above 255 white.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy

from gossipd.inputs.preparation import AS_SEEN, UNNAMED

Pixels = numpy.ndarray[tuple[int, ...], numpy.dtype[numpy.uint8]]
# What is white in pictures of more than 8 bits, by Pillow's mode.
WHITE = {"I;16": 65535.0, "I;16B": 65535.0, "I;16L": 65535.0, "I": 65535.0, "F": 1.0}
MODES = {"rgb": "RGB", "grey": "L"}


class PictureDamaged(ValueError):
    """The file is not a readable picture."""


def pixels(
    file: Path | str | Any,
    *,
    size: int,
    white: float = 0.0,
    colours: str = "rgb",
    preparation: int = UNNAMED,
) -> Pixels:
    """uint8 [channels, size, size] of a file, or of an opened Pillow image; 255 is white, or the
    number `white` in pictures of more than 8 bits. Raises PictureDamaged."""
    from PIL import Image, ImageOps

    try:
        with Image.open(file) if isinstance(file, (str, Path)) else file as opened:
            as_seen = preparation >= AS_SEEN
            image: Image.Image = ImageOps.exif_transpose(opened) if as_seen else opened
            if as_seen and image.mode in WHITE:
                grey = numpy.asarray(image, numpy.float32) * (255 / (white or WHITE[image.mode]))
                image = Image.fromarray(grey.clip(0, 255).round().astype(numpy.uint8))
            if colours == "grey" and image.mode not in ("L", "1"):
                image = image.convert("RGB")  # also for palettes
            small = image.convert(MODES[colours]).resize((size, size), Image.Resampling.BILINEAR)
    except (OSError, ValueError, SyntaxError, Image.DecompressionBombError) as error:
        raise PictureDamaged(str(error)) from error
    found = numpy.array(small)
    return found[None] if found.ndim == 2 else numpy.ascontiguousarray(found.transpose(2, 0, 1))


def depends_on_preparation(file: Path) -> bool:
    """Whether the versions of the preparation give other pixels for a picture."""
    from PIL import ExifTags, Image

    try:
        with Image.open(file) as image:
            return image.mode in WHITE or image.getexif().get(ExifTags.Base.Orientation, 1) > 1
    except (OSError, ValueError, SyntaxError, TypeError, Image.DecompressionBombError):
        return False  # `pixels` reports it
