"""Convert a picture's colours to those that a viewer shows: by its ICC profile, and on a background
(the *ground*).

A transparent picture lies on white. A light one, such as white strokes, lies on black.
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

# What is white in pictures of more than 8 bits, by Pillow's mode.
WHITE = {"I;16": 65535.0, "I;16B": 65535.0, "I;16L": 65535.0, "I": 65535.0, "F": 1.0}
GREY = (*WHITE, "1", "L", "LA")
STRIP_PIXELS = 1 << 18
LIGHT = 0.8 * 255  # a guess: strokes that are lighter on average are hard to see on white


@dataclass(frozen=True, slots=True)
class Colours:
    """How the numbers of one picture become 8 bits of sRGB or grey. `ground`: the grey behind it,
    None if it is opaque. `profile`: an ImageCms transform. `is_negative`: 0 is white."""

    white: float = 0.0
    ground: int | None = None
    profile: Any = None
    is_negative: bool = False

    @classmethod
    def of(cls, image: Image, white: float) -> Colours:
        """Choose the conversion for a picture. This looks at all pixels of a transparent one."""
        if image.mode in WHITE:  # Pillow inverts only TIFF files of up to 8 bits
            return cls(white, is_negative=tiff_tags(image).get(PHOTOMETRIC) == 0)
        profile = image.info.get("icc_profile")
        transform = _to_srgb(profile, _opaque_mode(image)) if isinstance(profile, bytes) else None
        return cls(white, _ground(image), transform)

    @property
    def are_as_stored(self) -> bool:
        """Whether they are those of version 2 of the preparation."""
        return self.ground is None and self.profile is None and not self.is_negative

    def shown(self, part: Image) -> Image:
        """Convert the picture, or a part of it, to RGB or L."""
        from PIL import Image

        if part.mode in WHITE:
            grey = numpy.asarray(part, numpy.float32) * (255 / (self.white or WHITE[part.mode]))
            grey = numpy.nan_to_num(grey, copy=False).clip(0, 255).round().astype(numpy.uint8)
            return Image.fromarray(255 - grey if self.is_negative else grey)
        mode = "L" if part.mode in GREY else "RGB"
        opaque_mode = _opaque_mode(part)
        if part.has_transparency_data:
            part = _as(part, "RGBA")
        opaque = _as(part, opaque_mode)
        opaque = _as(opaque if self.profile is None else self.profile.apply(opaque), mode)
        if self.ground is None:
            return opaque
        ground = Image.new("L", part.size, self.ground).convert(mode)
        return Image.composite(opaque, ground, part.getchannel("A"))


def strips(image: Image) -> Iterator[tuple[int, Image]]:
    """Parts of a picture that take little memory, each with the number of its first row."""
    rows = max(1, STRIP_PIXELS // image.width)
    for top in range(0, image.height, rows):
        yield top, image.crop((0, top, image.width, min(top + rows, image.height)))


def _as(image: Image, mode: str) -> Image:
    return image if image.mode == mode else image.convert(mode)


def _opaque_mode(image: Image) -> str:
    return "L" if image.mode in GREY else "CMYK" if image.mode == "CMYK" else "RGB"


def _ground(image: Image) -> int | None:
    """Choose the grey behind a transparent picture; None if it is opaque. Also None if nothing at
    all is visible: some programs fill an unused channel with 0."""
    if not image.has_transparency_data:
        return None
    cover = 0
    light = 0
    for _, strip in strips(image):
        grey, alpha = (numpy.asarray(band) for band in _as(strip, "RGBA").convert("LA").split())
        cover += int(alpha.sum(dtype=numpy.uint64))
        light += int((grey.astype(numpy.uint16) * alpha).sum(dtype=numpy.uint64))
    if cover in (0, 255 * image.width * image.height):
        return None
    return 0 if light > LIGHT * cover else 255


@functools.lru_cache(maxsize=8)  # the pictures of one camera have the same profile
def _to_srgb(profile: bytes, mode: str) -> Any:
    """Build the transform from an ICC profile to sRGB. Returns None for sRGB itself, and for a
    profile that is damaged or for other channels, which viewers ignore too."""
    from PIL import ImageCms

    try:
        own = ImageCms.ImageCmsProfile(io.BytesIO(profile))
        if ImageCms.getProfileDescription(own).startswith("sRGB IEC61966"):
            return None
        return ImageCms.buildTransform(own, ImageCms.createProfile("sRGB"), mode, "RGB")
    except (OSError, ValueError, ImageCms.PyCMSError):
        return None
