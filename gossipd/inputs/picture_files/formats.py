"""Detects the format of a picture file, and refuses pictures that a model cannot use.

Those are too large, have several pages, or need a decoder that is not installed. The checks come
before the pixels are read.
"""

from __future__ import annotations

import importlib.util
import re
from pathlib import Path
from typing import TYPE_CHECKING, Any

from gossipd.messages import Message, Remedy

if TYPE_CHECKING:
    from PIL.Image import Image

DICOM = "DICOM"
HEIC = "HEIC"
AVIF = "AVIF"
# The suffixes that count as pictures in version 1 of the preparation, in version 2, and later
# (SUFFIXES). A released version must keep reading the same files.
FIRST_SUFFIXES = (".png", ".jpg", ".jpeg", ".bmp", ".gif", ".ppm", ".pgm", ".tif", ".tiff", ".webp")
SECOND_SUFFIXES = (*FIRST_SUFFIXES, ".jpe", ".jfif", ".pnm")
DICOM_SUFFIXES = (".dcm", ".dicom", ".ima")
SUFFIXES = (*SECOND_SUFFIXES, ".avif", ".heic", ".heif", ".hif", *DICOM_SUFFIXES)
HEIC_BRANDS = (b"heic", b"heix", b"heim", b"heis", b"hevc", b"hevx", b"mif1", b"msf1")
PREAMBLE_BYTES = 128  # of a DICOM file, before "DICM"
# Medium-format cameras have up to 151 million pixels. Each takes up to 4 bytes while it is read.
MAX_PIXELS = 160_000_000
MAX_SIDE = 1_000_000
LIMIT = f"the limit is {MAX_PIXELS:,} pixels and {MAX_SIDE:,} a side; save a smaller copy"
# Numbers of TIFF tags.
SUBFILE_TYPE = 254
BITS_PER_SAMPLE = 258
PHOTOMETRIC = 262
DESCRIPTION = 270
NO_PAGE = 0b101  # the bits of SUBFILE_TYPE that mark a page as a smaller copy, or as a mask
MAX_COPIES = 64  # a TIFF may have this many copies of its page in smaller sizes

SEVERAL = Message(
    "several pages or frames in one file",
    Remedy(
        "save each picture as a file of its own, or read volumes with a training script (gossipd"
        " manual scripts)",
        page="save each picture as a file of its own",
    ),
)
INSTALL_OR_CONVERT = "have it installed, or save the pictures as PNG"
DEEP_COLOUR = "16-bit colour can be read only with 65535 as white; save it with 8 bits"
# The error for each missing decoder. These texts appear in reports that go to other people, so
# their commands must not contain this machine's paths.
NEEDS = {
    DICOM: Message("DICOM needs pydicom", Remedy("pip install pydicom", page=INSTALL_OR_CONVERT)),
    HEIC: Message(
        "HEIC needs a decoder", Remedy("pip install pillow-heif", page=INSTALL_OR_CONVERT)
    ),
    AVIF: Message(
        "AVIF needs a newer Pillow", Remedy("pip install --upgrade pillow", page=INSTALL_OR_CONVERT)
    ),
}


class PictureDamaged(ValueError):
    """The file is not a readable picture, or too large."""


class PictureRefused(PictureDamaged):
    """The file is intact, but cannot be used. The message has the reason and the remedy. It has
    nothing specific to the file, so that refused files can be counted by message.
    """


def format_of(file: Path) -> str:
    """Return DICOM, HEIC or AVIF by the file's first bytes; '' for any other. Raises OSError."""
    with file.open("rb", buffering=0) as opened:
        head = opened.read(PREAMBLE_BYTES + 4)
    if head[PREAMBLE_BYTES:] == b"DICM":
        return DICOM
    # HEIC and AVIF begin with a box: its length in 4 bytes, "ftyp", and the format's brands.
    if head[4:8] == b"ftyp":
        brands = head[8 : int.from_bytes(head[:4])]
        if b"avif" in brands or b"avis" in brands:
            return AVIF
        return HEIC if brands[:4] in HEIC_BRANDS else ""
    # DICOM files from old scanners have no preamble, and begin with a tag of group 2 or 8.
    is_bare = head[:2] in (b"\2\0", b"\x08\0", b"\0\x08")
    return DICOM if is_bare and file.suffix.lower() in DICOM_SUFFIXES else ""


def check_decoder(form: str) -> None:
    """Raise PictureRefused if the decoder for the format `form` is not installed."""
    from PIL import features

    if form == AVIF:
        is_there = "avif" in features.get_supported_modules()
    else:
        module = {DICOM: "pydicom", HEIC: "pillow_heif"}.get(form)
        is_there = module is None or importlib.util.find_spec(module) is not None
    if not is_there:
        raise PictureRefused(NEEDS[form])


def check_size(width: int, height: int) -> None:
    """Raise PictureDamaged if a picture has too many pixels."""
    if width * height > MAX_PIXELS or max(width, height) > MAX_SIDE:
        raise PictureDamaged(f"it has {width:,} x {height:,} pixels; {LIMIT}")


def check_whole(image: Image, white: float) -> None:
    """Raise PictureRefused if Pillow would read only a part of the picture. Call this before the
    pixels are read.

    Of several pages, Pillow reads only the first. Of 16-bit colour, it keeps the upper 8 bits. That
    gives the right brightness only if `white` is 65535, which is also the default.
    """
    if _has_several_pages(image):
        raise PictureRefused(SEVERAL)
    if white not in (0, 65535) and has_deep_colour(image):
        raise PictureRefused(DEEP_COLOUR)


def has_deep_colour(image: Image) -> bool:
    """Whether the file has 16 bits for each of several channels. Call this before the pixels are
    read."""
    if len(image.getbands()) == 1:
        return False
    if image.format == "TIFF":
        return bool(max(tiff_tags(image).get(BITS_PER_SAMPLE, (1,))) > 8)
    # The fourth entry of a Pillow tile is the file's raw mode, such as "RGB;16B".
    return image.format == "PNG" and any(";16" in tile[3] for tile in getattr(image, "tile", ()))


def tiff_tags(image: Image) -> Any:
    """Return the TIFF tags of the current page, by their numbers; none for other formats."""
    return getattr(image, "tag_v2", {})


def _has_several_pages(image: Image) -> bool:
    if not getattr(image, "filename", "") or image.tell():
        return False  # the caller has made the image, or chosen a page
    # MPO counts as one picture: it is a JPEG to which a camera has added a preview or a depth map.
    if image.format != "TIFF":
        return bool(image.format != "MPO" and getattr(image, "is_animated", False))
    # In a large stack, ImageJ writes TIFF tags only for the first page, and gives the number of
    # pages in the description.
    if re.match(r"(?s)ImageJ=.*\nimages=(?!1\b)", str(tiff_tags(image).get(DESCRIPTION, ""))):
        return True
    # Look for a second real page. A file with too many copies counts as having one.
    try:
        for page in range(1, MAX_COPIES):
            image.seek(page)
            if not tiff_tags(image).get(SUBFILE_TYPE, 0) & NO_PAGE:
                break
    except EOFError:
        return False
    finally:
        image.seek(0)
    return True
