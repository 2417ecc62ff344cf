"""Convert a picture to the inputs of a model, in the same way for training and for exported models.

The *preparation* is this conversion; it has versions (`gossipd.inputs.preparation`). A *ground* is
the background behind a transparent picture.

It is turned as its EXIF data say. With more than 8 bits, the same number is white in all pictures,
whatever the brightest pixel of a file is. Version 1 of the preparation does neither: there, Pillow
makes everything above 255 white. Version 3 adds DICOM, HEIC, colour profiles and a ground behind
transparent pictures, and refuses files with several pages (`picture_files`). Version 5 lets the
JPEG decoder leave out the detail that resizing would remove.
"""

from __future__ import annotations

import struct
import warnings
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy

from gossipd.inputs.picture_files import dicom, formats
from gossipd.inputs.picture_files.colours import GREY, Colours, strips
from gossipd.inputs.picture_files.colours import WHITE as WHITE
from gossipd.inputs.picture_files.formats import MAX_PIXELS as MAX_PIXELS
from gossipd.inputs.picture_files.formats import MAX_SIDE as MAX_SIDE
from gossipd.inputs.picture_files.formats import PictureDamaged as PictureDamaged
from gossipd.inputs.picture_files.formats import PictureRefused as PictureRefused
from gossipd.inputs.preparation import AS_SEEN, BY_RECORD, NEWEST, REDUCED
from gossipd.messages import Message

if TYPE_CHECKING:
    from PIL.Image import Image

Pixels = numpy.ndarray[tuple[int, ...], numpy.dtype[numpy.uint8]]
MODES = {"rgb": "RGB", "grey": "L"}
ORIENTATION = 0x0112  # the EXIF tag
LARGE_PIXELS = 1 << 24
MIN_SIDE = 256  # of a reduced JPEG; part of version 5
# What Pillow and its plugins raise for damaged files.
DAMAGE = (OSError, ValueError, SyntaxError, EOFError, RuntimeError, TypeError, IndexError, KeyError)


def least_side(preparation: int, needed: int = 0) -> int:
    """The `side` for `seen`, for a model that takes so many pixels a side."""
    return max(MIN_SIDE, needed) if preparation >= REDUCED else 0


def seen(
    file: Path | str | Any, *, white: float = 0.0, window: Sequence[float] = (), side: int = 0
) -> Image:
    """Return a file, or an opened Pillow image, as people see it: RGB or L, upright, and on a
    ground if it is transparent. Raises PictureDamaged.

    It has its full size. Only a JPEG file is decoded at a smaller one, if that keeps `side` pixels
    in both directions."""
    with opened(file, white=white, window=window, side=side) as image:
        return _shown(image, white)


def each_seen(
    files: Sequence[Any], *, threads: int, white: float, window: Sequence[float], side: int
) -> Iterator[Image | PictureDamaged]:
    """Yield `seen` of each file, or what is wrong with it.

    Each of the `threads` reads one file, and waits while the caller works. Large pictures are read
    one at a time, because of their memory."""

    def read(file: Any, is_alone: bool = False) -> Image | PictureDamaged | None:
        if not is_alone and not isinstance(file, (str, Path)):
            return None  # the same opened image may be given twice
        try:
            with opened(file, white=white, window=window, side=side) as image:
                is_small = image.width * image.height <= LARGE_PIXELS
                return _shown(image, white) if is_alone or is_small else None
        except PictureDamaged as error:
            return PictureDamaged(Message.of(error))  # without its frames' pixels

    with ThreadPoolExecutor(threads) as pool:
        for start in range(0, len(files), threads):
            batch = files[start : start + threads]
            ready = [*pool.map(read, batch)] if len(batch) > 1 else [None]
            for file in batch:
                picture = ready.pop(0) or read(file, is_alone=True)
                assert picture is not None
                yield picture


def _shown(image: Image, white: float) -> Image:
    from PIL import Image

    upright = _upright(image)
    colours = Colours.of(image, white)
    if upright.width * upright.height <= LARGE_PIXELS:
        shown = colours.shown(upright)
        return shown.copy() if shown is image else shown  # which is closed with its file
    whole = Image.new("L" if upright.mode in GREY else "RGB", upright.size)
    for top, strip in strips(upright):
        whole.paste(colours.shown(strip), (0, top))
    return whole


def pixels(
    file: Path | str | Any,
    *,
    size: int,
    white: float = 0.0,
    colours: str = "rgb",
    preparation: int = NEWEST,
    window: Sequence[float] = (),
) -> Pixels:
    """uint8 [channels, size, size] of a file, or of an opened Pillow image; 255 is white, or the
    number `white` in pictures of more than 8 bits. `window`: the centre and width for CT, in HU.
    Raises PictureDamaged."""
    side = least_side(preparation, size)
    with opened(file, white=white, window=window, preparation=preparation, side=side) as image:
        upright = _upright(image) if preparation >= AS_SEEN else image
        own = Colours.of(image, white) if preparation >= BY_RECORD else Colours(white)

        def converted(part: Image) -> Image:
            if preparation >= BY_RECORD or (preparation >= AS_SEEN and part.mode in WHITE):
                part = own.shown(part)
            if colours == "grey" and part.mode not in ("L", "1"):
                part = part.convert("RGB")  # also for palettes
            return part.convert(MODES[colours])

        small = _resized(upright, size, converted, is_plain=own.are_as_stored)
    array = numpy.array(small)
    return array[None] if array.ndim == 2 else numpy.ascontiguousarray(array.transpose(2, 0, 1))


def depends_on_preparation(file: Path) -> bool:
    """Whether versions 1 and 2 of the preparation give other pixels for a picture."""
    try:
        with opened(file, preparation=AS_SEEN) as image:
            return image.mode in WHITE or image.getexif().get(ORIENTATION, 1) > 1
    except PictureDamaged:
        return False  # `pixels` reports it


def changes_in_version_3(file: Path) -> bool:
    """Whether versions 2 and 3 of the preparation give other pixels for a picture."""
    try:
        with opened(file, preparation=AS_SEEN) as image:
            return not Colours.of(image, 0).are_as_stored
    except PictureDamaged:
        return False


@contextmanager
def opened(
    file: Path | str | Any,
    *,
    white: float = 0.0,
    window: Sequence[float] = (),
    preparation: int = NEWEST,
    side: int = 0,
) -> Iterator[Image]:
    """The picture in a file, or an opened one, before its pixels are read; DICOM is read at once.
    `side`: see `seen`. Raises PictureDamaged, also for what fails in the block, and its subclass
    PictureRefused."""
    from PIL import Image

    # Pillow warns from 89 million pixels on, which cameras have, and refuses twice as many.
    warnings.filterwarnings("ignore", category=Image.DecompressionBombWarning, append=True)
    try:
        source: Any = file
        if isinstance(file, (str, Path)):
            source = _open(Path(file), white, window, preparation)
        with source as image:
            formats.check_size(*image.size)
            if preparation >= BY_RECORD:
                formats.check_whole(image, white)
            if side and image is not file and image.format in ("JPEG", "MPO"):
                image.draft(None, (side, side))
            yield image
    except Image.DecompressionBombError as error:
        raise PictureDamaged(f"it is too large; {formats.LIMIT}") from error
    except PictureDamaged:
        raise
    except (*DAMAGE, struct.error) as error:
        raise PictureDamaged(Message.of(error)) from error


def _open(file: Path, white: float, window: Sequence[float], preparation: int) -> Image:
    from PIL import UnidentifiedImageError
    from PIL.Image import open as open_image

    if preparation < BY_RECORD:
        try:
            return open_image(file)
        except UnidentifiedImageError:
            if form := formats.format_of(file):
                message = Message(
                    f"{form} is read only with data.preparation = 3",
                    "for this model, save it as PNG",
                    page=f"{form} is not read in this study",
                )
                raise PictureRefused(message) from None
            raise
    formats.check_decoder(form := formats.format_of(file))
    if form == formats.DICOM:
        return dicom.picture(file, white, window)
    if form == formats.HEIC:
        from pillow_heif import HeifImageFile  # not registered, which would change all of Pillow

        image: Image = HeifImageFile(file)
        return image
    return open_image(file)


def _upright(image: Image) -> Image:
    from PIL import ImageOps

    image.load()  # a TIFF turns itself here
    return image if image.getexif().get(ORIENTATION, 1) == 1 else ImageOps.exif_transpose(image)


def _resized(
    image: Image, size: int, converted: Callable[[Image], Image], *, is_plain: bool
) -> Image:
    """The converted picture as a square. A large one is converted in strips, one channel at a time,
    which takes one more byte for each pixel instead of up to twelve. The result is the same.
    `is_plain`: converting changes only the mode."""
    from PIL import Image

    square = (size, size), Image.Resampling.BILINEAR
    if image.width * image.height <= LARGE_PIXELS:
        return converted(image).resize(*square)
    mode = converted(image.crop((0, 0, 1, 1))).mode
    if is_plain and image.mode in (mode, "L"):
        return image.resize(*square).convert(mode)
    is_grey = mode == "L" or image.mode in GREY
    channel = Image.new("L", image.size)
    small = []
    for band in range(1 if is_grey else 3):
        for top, strip in strips(image):
            channel.paste(converted(strip).getchannel(band), (0, top))
        small.append(channel.resize(*square))
    return small[0].convert(mode) if is_grey else Image.merge(mode, small)
