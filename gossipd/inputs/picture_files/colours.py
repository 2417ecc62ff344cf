"""Converts a picture's pixel values to 8-bit sRGB or grey, as a viewer would show them.

It applies the ICC profile, scales values of more than 8 bits, and puts a transparent picture on a
ground. The ground is white, or black if the visible pixels are light, such as white strokes.

Of Pillow's modes, "L" is 8-bit grey, "LA" and "RGBA" have an alpha channel, and "I…" and "F" are
grey with more than 8 bits.
"""

from __future__ import annotations

import functools
import io
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import numpy

from gossipd.inputs.picture_files.formats import PHOTOMETRIC, tiff_tags

if TYPE_CHECKING:
    from PIL.Image import Image

# The value that stands for white in pictures of more than 8 bits, by Pillow's mode.
WHITE = {"I;16": 65535.0, "I;16B": 65535.0, "I;16L": 65535.0, "I": 65535.0, "F": 1.0}
# All modes without colour.
GREY = (*WHITE, "1", "L", "LA")
# The pixels of a large picture that are converted at a time.
STRIP_PIXELS = 1 << 18
LIGHT = 0.8 * 255  # a guess: strokes that are lighter on average are hard to see on white


@dataclass(frozen=True, slots=True)
class Colours:
    """The conversion of one picture's values to 8 bits of sRGB or grey."""

    white: float = 0.0  # 0 for the default in WHITE
    ground: int | None = None  # its grey level, or None if the picture is opaque
    profile: Any = None  # the ImageCms transform to sRGB, or None
    is_negative: bool = False  # whether the value 0 stands for white

    @classmethod
    def of(cls, image: Image, white: float) -> Colours:
        """Choose the conversion for a picture. For a transparent picture, this reads all pixels."""
        # In a TIFF file, the tag PHOTOMETRIC = 0 says that the value 0 is white. Pillow inverts
        # such a file itself only if it has up to 8 bits.
        if image.mode in WHITE:
            return cls(white, is_negative=tiff_tags(image).get(PHOTOMETRIC) == 0)
        profile = image.info.get("icc_profile")
        transform = _to_srgb(profile, _opaque_mode(image)) if isinstance(profile, bytes) else None
        return cls(white, _ground(image), transform)

    @property
    def are_as_stored(self) -> bool:
        """Whether the conversion has no ground, profile or inversion. Then it gives the same pixels
        as version 2 of the preparation, which had none of these.
        """
        return self.ground is None and self.profile is None and not self.is_negative

    def shown(self, part: Image) -> Image:
        """Convert the picture, or one of its `strips`, to RGB or L."""
        from PIL import Image

        if part.mode in WHITE:
            grey = numpy.asarray(part, numpy.float32) * (255 / (self.white or WHITE[part.mode]))
            grey = numpy.nan_to_num(grey, copy=False).clip(0, 255).round().astype(numpy.uint8)
            return Image.fromarray(255 - grey if self.is_negative else grey)
        # Apply the profile to the colours alone, and then blend them with the ground by the alpha.
        mode = "L" if part.mode in GREY else "RGB"
        opaque_mode = _opaque_mode(part)
        if part.has_transparency_data:
            part = _in_mode(part, "RGBA")
        opaque = _in_mode(part, opaque_mode)
        opaque = _in_mode(opaque if self.profile is None else self.profile.apply(opaque), mode)
        if self.ground is None:
            return opaque
        ground = Image.new("L", part.size, self.ground).convert(mode)
        return Image.composite(opaque, ground, part.getchannel("A"))


def strips(image: Image) -> Iterator[tuple[int, Image]]:
    """Cut a picture into horizontal strips, and yield (number of the first row, strip)."""
    rows = max(1, STRIP_PIXELS // image.width)
    for top in range(0, image.height, rows):
        yield top, image.crop((0, top, image.width, min(top + rows, image.height)))


def _in_mode(image: Image, mode: str) -> Image:
    return image if image.mode == mode else image.convert(mode)


def _opaque_mode(image: Image) -> str:
    """Return the mode for a picture's colours without alpha, to which its ICC profile applies."""
    return "L" if image.mode in GREY else "CMYK" if image.mode == "CMYK" else "RGB"


def _ground(image: Image) -> int | None:
    """Choose the grey level behind a transparent picture; None if the picture is opaque. It is also
    None if no pixel is visible, because some programs fill an unused alpha channel with 0.
    """
    if not image.has_transparency_data:
        return None
    # The mean grey level of the visible pixels is weighted_grey_sum / alpha_sum.
    alpha_sum = 0
    weighted_grey_sum = 0
    for _, strip in strips(image):
        grey, alpha = (
            numpy.asarray(band) for band in _in_mode(strip, "RGBA").convert("LA").split()
        )
        alpha_sum += int(alpha.sum(dtype=numpy.uint64))
        weighted_grey_sum += int((grey.astype(numpy.uint16) * alpha).sum(dtype=numpy.uint64))
    if alpha_sum in (0, 255 * image.width * image.height):
        return None
    return 0 if weighted_grey_sum > LIGHT * alpha_sum else 255


@functools.lru_cache(maxsize=8)  # the pictures of one camera have the same profile
def _to_srgb(profile: bytes, mode: str) -> Any:
    """Build the transform from an ICC profile to sRGB. Returns None for sRGB itself, and for a
    profile that is damaged or for other channels, which viewers ignore too."""
    from PIL import ImageCms

    try:
        source_profile = ImageCms.ImageCmsProfile(io.BytesIO(profile))
        if ImageCms.getProfileDescription(source_profile).startswith("sRGB IEC61966"):
            return None
        return ImageCms.buildTransform(source_profile, ImageCms.createProfile("sRGB"), mode, "RGB")
    except (OSError, ValueError, ImageCms.PyCMSError):
        return None
